{{- $kubelet := clean .Values.node.kubeletDir }}
{{- $plugin := print $kubelet "/plugins/" .Values.driverName -}}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ .Release.Name }}-node
  namespace: {{ .Release.Namespace | quote }}
spec:
  selector:
    matchLabels:
      {{- include "lunar.labels" . | nindent 6 }}
      app.kubernetes.io/component: node
  template:
    metadata:
      labels:
        {{- include "lunar.labels" . | nindent 8 }}
        app.kubernetes.io/component: node
    spec:
      # iscsid and multipathd listen on abstract sockets, and udev signals by semaphores.
      hostNetwork: true
      hostIPC: true
      # The driver finishes its calls, and lets no iscsiadm die with the lock of its database.
      terminationGracePeriodSeconds: 180
      automountServiceAccountToken: false
      priorityClassName: system-node-critical
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.node.nodeSelector }}
      tolerations: {{ toJson .Values.node.tolerations }}
      containers:
        - name: driver
          image: {{ include "lunar.image" . }}
          args:
            - {{ print "--name=" .Values.driverName | quote }}
            - "--node=$(NODE_NAME)"
            - "--host-root=/host"
            - {{ print "--multipath=" .Values.node.multipath | quote }}
            {{- if include "lunar.chapSecret" . }}
            - "--chap-keys-file=/etc/lunar-csi-chap/keys"
            {{- end }}
          env:
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
          resources: {{ toJson .Values.resources }}
          securityContext: {privileged: true}
          volumeMounts:
            - {name: plugin, mountPath: /csi}
            - {name: kubelet, mountPath: {{ quote $kubelet }}, mountPropagation: Bidirectional}
            - {name: root, mountPath: /host, mountPropagation: HostToContainer}
            - {name: dev, mountPath: /dev}
            - {name: sys, mountPath: /sys}
            {{- if include "lunar.chapSecret" . }}
            - {name: chap, mountPath: /etc/lunar-csi-chap, readOnly: true}
            {{- end }}
        - name: registrar
          image: {{ .Values.sidecars.registrar | quote }}
          args:
            - "--csi-address=/csi/csi.sock"
            - {{ print "--kubelet-registration-path=" $plugin "/csi.sock" | quote }}
          resources: {{ toJson .Values.resources }}
          # SELinux keeps other containers from the socket of a privileged one.
          securityContext: {privileged: true}
          volumeMounts:
            - {name: plugin, mountPath: /csi}
            - {name: registration, mountPath: /registration}
      volumes:
        - name: plugin
          hostPath: {path: {{ quote $plugin }}, type: DirectoryOrCreate}
        {{- range $name, $path := dict "kubelet" $kubelet "registration" (print $kubelet "/plugins_registry") "root" "/" "dev" "/dev" "sys" "/sys" }}
        - name: {{ $name }}
          hostPath: {path: {{ quote $path }}, type: Directory}
        {{- end }}
        {{- with include "lunar.chapSecret" . }}
        - name: chap
          secret:
            secretName: {{ quote . }}
        {{- end }}
