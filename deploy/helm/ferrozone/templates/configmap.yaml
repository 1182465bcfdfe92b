{{- $settings := include "ferrozone.settings" . | fromJson }}
{{- if eq .Values.mode "cluster" }}
{{- /* Only a new store reads it, so it is not in the checksum and scaling restarts no pod. */}}
{{- $settings = merge $settings (dict "scm" (dict "initial_nodes" .Values.cluster.replicas)) }}
{{- end -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "ferrozone.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "ferrozone.labels" . | nindent 4 }}
data:
  server.toml: |
    {{- include "ferrozone.toml" $settings | trim | nindent 4 }}
