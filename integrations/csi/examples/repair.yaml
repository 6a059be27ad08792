# The image of a damaged claim as a block device. Replace HANDLE, and end the claim's own pods first.
apiVersion: v1
kind: PersistentVolume
metadata:
  name: repair
spec:
  storageClassName: ""
  volumeMode: Block
  accessModes: [ReadWriteOnce]
  capacity: {storage: 1Mi}
  persistentVolumeReclaimPolicy: Retain
  csi: {driver: csi.lunar, volumeHandle: HANDLE}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: repair
spec:
  storageClassName: ""
  volumeName: repair
  volumeMode: Block
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 1Mi}}
---
apiVersion: v1
kind: Pod
metadata:
  name: repair
spec:
  containers:
    - name: repair
      image: IMAGE # the driver's has e2fsck and xfs_repair
      command: [sleep, infinity]
      volumeDevices:
        - {name: disk, devicePath: /dev/disk0}
  volumes:
    - name: disk
      persistentVolumeClaim: {claimName: repair}
