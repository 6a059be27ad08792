{{- $sidecars := dict "provisioner" (list) "attacher" (list) "resizer" (list "--handle-volume-inuse-error=false") }}
{{- if .Values.snapshots.enabled }}{{ $_ := set $sidecars "snapshotter" (list) }}{{ end -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-controller
  namespace: {{ .Release.Namespace | quote }}
spec:
  replicas: 1
  selector:
    matchLabels:
      {{- include "lunar.labels" . | nindent 6 }}
      app.kubernetes.io/component: controller
  template:
    metadata:
      labels:
        {{- include "lunar.labels" . | nindent 8 }}
        app.kubernetes.io/component: controller
    spec:
      serviceAccountName: {{ .Release.Name }}-controller
      priorityClassName: system-cluster-critical
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.controller.nodeSelector }}
      tolerations: {{ toJson .Values.controller.tolerations }}
      securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: driver
          image: {{ include "lunar.image" . }}
          args:
            - {{ print "--name=" .Values.driverName | quote }}
            - {{ join "," .Values.servers | required "set servers to https://HOST:PORT of Lunar's nodes" | print "--servers=" | quote }}
            - {{ print "--fingerprint=" .Values.fingerprint | quote }}
            - {{ print "--folder=" .Values.folder | quote }}
            - {{ join "," .Values.portals | print "--portals=" | quote }}
            {{- if .Values.relocated }}
            - {{ join "," .Values.relocated | print "--relocated=" | quote }}
            {{- end }}
            {{- if include "lunar.chapSecret" . }}
            - "--chap-keys-file=/etc/lunar-csi-chap/keys"
            {{- end }}
          resources: {{ toJson .Values.resources }}
          securityContext: {{ include "lunar.unprivileged" . }}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: token, mountPath: /etc/lunar-csi, readOnly: true}
            {{- if include "lunar.chapSecret" . }}
            - {name: chap, mountPath: /etc/lunar-csi-chap, readOnly: true}
            {{- end }}
        {{- range $name, $flags := $sidecars }}
        - name: {{ $name }}
          image: {{ get $.Values.sidecars $name | quote }}
          args: {{ concat (list "--csi-address=/csi/csi.sock" "--leader-election" "--timeout=150s") $flags | toJson }}
          resources: {{ toJson $.Values.resources }}
          securityContext: {{ include "lunar.unprivileged" $ }}
          volumeMounts:
            - {name: socket, mountPath: /csi}
        {{- end }}
      volumes:
        - name: socket
          emptyDir: {}
        - name: token
          secret:
            secretName: {{ .Values.tokenSecret | quote }}
        {{- with include "lunar.chapSecret" . }}
        - name: chap
          secret:
            secretName: {{ quote . }}
        {{- end }}
