# Required: the image that you have built from ../Containerfile, with its tag.
image: ""
imagePullSecrets: []

# Required: https://HOST:PORT of each Lunar node.
servers: []
# As `lunarctl token create` prints it. Empty trusts the public certificate authorities.
fingerprint: ""
# A Secret in the release's namespace, with the key "token".
tokenSecret: lunar-csi
# For mutual CHAP: a Secret there with the key "keys". Each line is a random word of at least 32
# characters. New attachments use the first. Default: helm install and helm upgrade generate one;
# helm template needs this or noChap.
chapSecret: ""
# Without chapSecret, attach volumes without CHAP.
noChap: false

# Neither may change once there are volumes. Each Lunar cluster needs its own driverName, and each
# Kubernetes cluster its own folder.
driverName: csi.lunar
folder: kubernetes

# HOST:PORT of the iSCSI portals. Empty means all that Lunar offers, also later.
portals: []

# After a failover: OLD=NEW for each volume or folder that has another name now, such as Volume1=Volume1/south.
relocated: []

# volume names a Lunar volume. It may be empty if the token has only one.
# A class may also limit each of its claims, as with iops: 2000, bandwidth: 100Mi and burst: 10s.
storageClasses:
  - name: lunar
    volume: ""
    fsType: ext4
    reclaimPolicy: Delete
    mountOptions: [discard]
    default: false

# Needs the snapshot controller of Kubernetes and its resource definitions.
snapshots:
  enabled: true
  className: lunar

controller:
  nodeSelector: {kubernetes.io/os: linux}
  # No volume can leave a dead node while the controller is on it too.
  tolerations:
    - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
    - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 30}

node:
  # false uses one portal, on machines without multipathd.
  multipath: true
  kubeletDir: /var/lib/kubelet
  nodeSelector: {kubernetes.io/os: linux}
  tolerations:
    - operator: Exists

# Of each container.
resources:
  requests: {cpu: 10m, memory: 32Mi}

sidecars:
  provisioner: registry.k8s.io/sig-storage/csi-provisioner:v6.4.1
  attacher: registry.k8s.io/sig-storage/csi-attacher:v4.13.1
  resizer: registry.k8s.io/sig-storage/csi-resizer:v2.3.1
  snapshotter: registry.k8s.io/sig-storage/csi-snapshotter:v8.7.1
  registrar: registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.17.0
