{{- $name := include "lunar.chapSecret" . }}
{{- if and $name (not .Values.chapSecret) }}
{{- $stored := lookup "v1" "Secret" .Release.Namespace $name }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  annotations:
    # Attached volumes need the key, also after a rollback or a reinstallation.
    helm.sh/resource-policy: keep
data:
  keys: {{ dig "data" "keys" (randAlphaNum 48 | b64enc) $stored | quote }}
{{- end }}
