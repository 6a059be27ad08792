{{- define "lunar.image" -}}
{{ required "set image to the one that you have built from integrations/csi/Containerfile" .Values.image | quote }}
{{- end }}

{{- define "lunar.labels" -}}
app.kubernetes.io/name: lunar-csi
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "lunar.unprivileged" -}}
{allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
{{- end }}

{{/* The Secret with the CHAP keys, or nothing. Only a Helm that reads the cluster generates one: helm template would
replace the key at every run, and attached volumes depend on it. */}}
{{- define "lunar.chapSecret" -}}
{{- if .Values.chapSecret -}}
{{ .Values.chapSecret }}
{{- else if .Values.noChap -}}
{{- else if lookup "v1" "Secret" .Release.Namespace "" -}}
{{ .Release.Name }}-generated-chap
{{- else -}}
{{ fail "set chapSecret or noChap=true: without access to the cluster, Helm cannot keep a generated CHAP key" }}
{{- end -}}
{{- end }}
