apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: {{ .Values.driverName | quote }}
spec:
  attachRequired: true
  fsGroupPolicy: File
  volumeLifecycleModes: [Persistent]
{{- range .Values.storageClasses }}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ required "a storage class needs a name" .name | quote }}
  annotations:
    storageclass.kubernetes.io/is-default-class: {{ .default | default false | quote }}
provisioner: {{ $.Values.driverName | quote }}
allowVolumeExpansion: true
reclaimPolicy: {{ .reclaimPolicy | default "Delete" | quote }}
mountOptions: {{ .mountOptions | default list | toJson }}
parameters:
  csi.storage.k8s.io/fstype: {{ .fsType | default "ext4" | quote }}
  {{- with .volume }}
  volume: {{ quote . }}
  {{- end }}
  {{- range $key, $value := pick . "iops" "bandwidth" "burst" }}
  {{- /* Helm reads numbers as floats, and would write a large one with an exponent. */}}
  {{ $key }}: {{ kindIs "float64" $value | ternary (int64 $value) $value | quote }}
  {{- end }}
{{- end }}
{{- if .Values.snapshots.enabled }}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: {{ .Values.snapshots.className | quote }}
driver: {{ .Values.driverName | quote }}
deletionPolicy: Delete
{{- end }}
