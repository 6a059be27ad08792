# Rendered from chart/ by `make suite NAME=chart UPDATE=1`. Replace the three placeholders in capitals: image, servers, fingerprint.
# It needs the Secrets lunar-csi (key "token") and lunar-csi-chap (key "keys").
---
# Only the controller's sidecars talk to Kubernetes.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: lunar-csi-controller
  namespace: "lunar-csi"
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: "lunar"
  annotations:
    storageclass.kubernetes.io/is-default-class: "false"
provisioner: "csi.lunar"
allowVolumeExpansion: true
reclaimPolicy: "Delete"
mountOptions: ["discard"]
parameters:
  csi.storage.k8s.io/fstype: "ext4"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: lunar-csi-controller
rules:
  - {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch, create, patch, delete]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, watch, update]}
  - {apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [patch]}
  - {apiGroups: [""], resources: [events], verbs: [list, watch, create, update, patch]}
  - {apiGroups: [""], resources: [nodes], verbs: [get, list, watch]}
  - {apiGroups: [storage.k8s.io], resources: [storageclasses, csinodes, volumeattributesclasses], verbs: [get, list, watch]}
  - {apiGroups: [storage.k8s.io], resources: [volumeattachments], verbs: [get, list, watch, patch]}
  - {apiGroups: [storage.k8s.io], resources: [volumeattachments/status], verbs: [patch]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotclasses], verbs: [get, list, watch]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshots], verbs: [get, list, watch, update]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents], verbs: [get, list, watch, update, patch]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents/status], verbs: [update, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: lunar-csi-controller
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: lunar-csi-controller}
subjects:
  - {kind: ServiceAccount, name: lunar-csi-controller, namespace: "lunar-csi"}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: lunar-csi-controller
  namespace: "lunar-csi"
rules:
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, list, watch, create, update, delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: lunar-csi-controller
  namespace: "lunar-csi"
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: lunar-csi-controller}
subjects:
  - {kind: ServiceAccount, name: lunar-csi-controller, namespace: "lunar-csi"}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: lunar-csi-node
  namespace: "lunar-csi"
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: lunar-csi
      app.kubernetes.io/instance: "lunar-csi"
      app.kubernetes.io/component: node
  template:
    metadata:
      labels:
        app.kubernetes.io/name: lunar-csi
        app.kubernetes.io/instance: "lunar-csi"
        app.kubernetes.io/component: node
    spec:
      # iscsid and multipathd listen on abstract sockets, and udev signals by semaphores.
      hostNetwork: true
      hostIPC: true
      # The driver finishes its calls, and lets no iscsiadm die with the lock of its database.
      terminationGracePeriodSeconds: 180
      automountServiceAccountToken: false
      priorityClassName: system-node-critical
      imagePullSecrets: []
      nodeSelector: {"kubernetes.io/os":"linux"}
      tolerations: [{"operator":"Exists"}]
      containers:
        - name: driver
          image: "IMAGE"
          args:
            - "--name=csi.lunar"
            - "--node=$(NODE_NAME)"
            - "--host-root=/host"
            - "--multipath=true"
            - "--chap-keys-file=/etc/lunar-csi-chap/keys"
          env:
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
          resources: {"requests":{"cpu":"10m","memory":"32Mi"}}
          securityContext: {privileged: true}
          volumeMounts:
            - {name: plugin, mountPath: /csi}
            - {name: kubelet, mountPath: "/var/lib/kubelet", mountPropagation: Bidirectional}
            - {name: root, mountPath: /host, mountPropagation: HostToContainer}
            - {name: dev, mountPath: /dev}
            - {name: sys, mountPath: /sys}
            - {name: chap, mountPath: /etc/lunar-csi-chap, readOnly: true}
        - name: registrar
          image: "registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.17.0"
          args:
            - "--csi-address=/csi/csi.sock"
            - "--kubelet-registration-path=/var/lib/kubelet/plugins/csi.lunar/csi.sock"
          resources: {"requests":{"cpu":"10m","memory":"32Mi"}}
          # SELinux keeps other containers from the socket of a privileged one.
          securityContext: {privileged: true}
          volumeMounts:
            - {name: plugin, mountPath: /csi}
            - {name: registration, mountPath: /registration}
      volumes:
        - name: plugin
          hostPath: {path: "/var/lib/kubelet/plugins/csi.lunar", type: DirectoryOrCreate}
        - name: dev
          hostPath: {path: "/dev", type: Directory}
        - name: kubelet
          hostPath: {path: "/var/lib/kubelet", type: Directory}
        - name: registration
          hostPath: {path: "/var/lib/kubelet/plugins_registry", type: Directory}
        - name: root
          hostPath: {path: "/", type: Directory}
        - name: sys
          hostPath: {path: "/sys", type: Directory}
        - name: chap
          secret:
            secretName: "lunar-csi-chap"
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: lunar-csi-controller
  namespace: "lunar-csi"
spec:
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: lunar-csi
      app.kubernetes.io/instance: "lunar-csi"
      app.kubernetes.io/component: controller
  template:
    metadata:
      labels:
        app.kubernetes.io/name: lunar-csi
        app.kubernetes.io/instance: "lunar-csi"
        app.kubernetes.io/component: controller
    spec:
      serviceAccountName: lunar-csi-controller
      priorityClassName: system-cluster-critical
      imagePullSecrets: []
      nodeSelector: {"kubernetes.io/os":"linux"}
      tolerations: [{"effect":"NoExecute","key":"node.kubernetes.io/unreachable","operator":"Exists","tolerationSeconds":30},{"effect":"NoExecute","key":"node.kubernetes.io/not-ready","operator":"Exists","tolerationSeconds":30}]
      securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: driver
          image: "IMAGE"
          args:
            - "--name=csi.lunar"
            - "--servers=SERVERS"
            - "--fingerprint=FINGERPRINT"
            - "--folder=kubernetes"
            - "--portals="
            - "--chap-keys-file=/etc/lunar-csi-chap/keys"
          resources: {"requests":{"cpu":"10m","memory":"32Mi"}}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: token, mountPath: /etc/lunar-csi, readOnly: true}
            - {name: chap, mountPath: /etc/lunar-csi-chap, readOnly: true}
        - name: attacher
          image: "registry.k8s.io/sig-storage/csi-attacher:v4.13.1"
          args: ["--csi-address=/csi/csi.sock","--leader-election","--timeout=150s"]
          resources: {"requests":{"cpu":"10m","memory":"32Mi"}}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: socket, mountPath: /csi}
        - name: provisioner
          image: "registry.k8s.io/sig-storage/csi-provisioner:v6.4.1"
          args: ["--csi-address=/csi/csi.sock","--leader-election","--timeout=150s"]
          resources: {"requests":{"cpu":"10m","memory":"32Mi"}}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: socket, mountPath: /csi}
        - name: resizer
          image: "registry.k8s.io/sig-storage/csi-resizer:v2.3.1"
          args: ["--csi-address=/csi/csi.sock","--leader-election","--timeout=150s","--handle-volume-inuse-error=false"]
          resources: {"requests":{"cpu":"10m","memory":"32Mi"}}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: socket, mountPath: /csi}
        - name: snapshotter
          image: "registry.k8s.io/sig-storage/csi-snapshotter:v8.7.1"
          args: ["--csi-address=/csi/csi.sock","--leader-election","--timeout=150s"]
          resources: {"requests":{"cpu":"10m","memory":"32Mi"}}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: socket, mountPath: /csi}
      volumes:
        - name: socket
          emptyDir: {}
        - name: token
          secret:
            secretName: "lunar-csi"
        - name: chap
          secret:
            secretName: "lunar-csi-chap"
---
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: "csi.lunar"
spec:
  attachRequired: true
  fsGroupPolicy: File
  volumeLifecycleModes: [Persistent]
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: "lunar"
driver: "csi.lunar"
deletionPolicy: Delete
