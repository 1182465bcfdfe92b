{{- /*
The Secrets that the user has not named. An upgrade reads them back from the API server, and an
uninstall leaves them, like the volumes. `helm template` cannot read them and generates new values
each time. They are immutable, so that the API server refuses such values.
*/}}
{{- $keys := list "root" }}
{{- if eq .Values.mode "cluster" }}{{ $keys = append $keys "join" }}{{ end }}
{{- if .Values.serviceMonitor.enabled }}{{ $keys = append $keys "metricsToken" }}{{ end }}

{{- range $key := $keys }}
{{- if not (get $.Values.existingSecrets $key) }}
{{- $name := include "ferrozone.secretName" (list $ $key) }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "ferrozone.labels" $ | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
immutable: true
data:
  {{- $kept := lookup "v1" "Secret" $.Release.Namespace $name }}
  {{- if $kept }}
  {{- toYaml $kept.data | nindent 2 }}
  {{- else if eq $key "root" }}
  AWS_ACCESS_KEY_ID: {{ randAlphaNum 20 | upper | b64enc }}
  AWS_SECRET_ACCESS_KEY: {{ randAlphaNum 40 | b64enc }}
  {{- else }}
  {{ ternary "secret" "token" (eq $key "join") }}: {{ randAlphaNum 40 | b64enc }}
  {{- end }}
{{- end }}
{{- end }}
