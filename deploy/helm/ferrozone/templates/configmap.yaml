apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "ferrozone.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "ferrozone.labels" . | nindent 4 }}
data:
  server.toml: |
    {{- include "ferrozone.settings" . | fromJson | include "ferrozone.toml" | trim | nindent 4 }}
