apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "ferrozone.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "ferrozone.labels" . | nindent 4 }}
  {{- if eq .Values.mode "cluster" }}
  # The next upgrade or install checks that this list has only grown.
  annotations:
    ferrozone/replaced: {{ join "," .Values.cluster.meta.replaced | quote }}
    helm.sh/resource-policy: keep
  {{- end }}
data:
  {{- range ternary (list "datanode" "gateway") (list "server") (eq .Values.mode "cluster") }}
  {{ . }}.toml: |
    {{- include "ferrozone.settings" (list $ .) | fromJson | include "ferrozone.toml" | trim | nindent 4 }}
  {{- end }}

  {{- if eq .Values.mode "cluster" }}
  {{- /* Each meta pod has a complete file of its own, which `ferrozone admin replace-node` reads. */}}
  {{- range $number := until (int .Values.cluster.meta.replicas) }}
  {{- $settings := include "ferrozone.settings" (list $ "meta") | fromJson }}
  {{- $voter := index $settings.meta $number }}
  {{- $own := dict "node" (dict "name" $voter.name) "internal" (dict "advertise" $voter.address) }}

  {{- /* A pod that has lost its volumes comes back as a new member, at the old address. */}}
  {{- range $index, $replaced := $.Values.cluster.meta.replaced }}
  {{- if eq (int $replaced) $number }}
  {{- $id := add 101 $index }}
  {{- $join := dict "join" true "raft_id" $id "incarnation" (include "ferrozone.incarnation" $id) }}
  {{- $name := printf "%s-r%d" $voter.name (add1 $index) }}
  {{- $own = mergeOverwrite $own (dict "node" (dict "name" $name) "om" $join "scm" (deepCopy $join)) }}
  {{- end }}
  {{- end }}
  {{ $voter.name }}.toml: |
    {{- mergeOverwrite $settings $own | include "ferrozone.toml" | trim | nindent 4 }}
  {{- end }}
  {{- end }}
