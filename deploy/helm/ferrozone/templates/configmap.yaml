apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "ferrozone.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "ferrozone.labels" . | nindent 4 }}
data:
  {{- range ternary (list "datanode" "gateway") (list "server") (eq .Values.mode "cluster") }}
  {{ . }}.toml: |
    {{- include "ferrozone.settings" (list $ .) | fromJson | include "ferrozone.toml" | trim | nindent 4 }}
  {{- end }}

  {{- if eq .Values.mode "cluster" }}
  {{- /* Each meta pod has a complete file of its own. */}}
  {{- range $number := until (int .Values.cluster.meta.replicas) }}
  {{- $settings := include "ferrozone.settings" (list $ "meta") | fromJson }}
  {{- $voter := index $settings.meta $number }}
  {{- $own := dict "node" (dict "name" $voter.name) "internal" (dict "advertise" $voter.address) }}
  {{ $voter.name }}.toml: |
    {{- mergeOverwrite $settings $own | include "ferrozone.toml" | trim | nindent 4 }}
  {{- end }}
  {{- end }}
