{{/* The prefix of all names. A StatefulSet's name may have 52 characters, with its suffix. */}}
{{- define "ferrozone.name" -}}
{{- $default := ternary .Release.Name (print .Release.Name "-ferrozone") (contains "ferrozone" .Release.Name) -}}
{{- .Values.fullnameOverride | default $default | trunc 43 | trimSuffix "-" -}}
{{- end }}

{{- define "ferrozone.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag }}
{{- end }}

{{/* The labels that select all pods of the release. */}}
{{- define "ferrozone.selector" -}}
app.kubernetes.io/name: ferrozone
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "ferrozone.labels" -}}
{{ include "ferrozone.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{/* The domain in which each pod has its name. */}}
{{- define "ferrozone.podDomain" -}}
{{ include "ferrozone.name" . }}-pods.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "ferrozone.component" -}}
{{ ternary "node" "server" (eq .Values.mode "cluster") }}
{{- end }}

{{/* The name of the StatefulSet. Its pods add their numbers to it. */}}
{{- define "ferrozone.setName" -}}
{{ include "ferrozone.name" . }}-{{ include "ferrozone.component" . }}
{{- end }}

{{/* The name of a Secret. Takes the root context and a key of existingSecrets. */}}
{{- define "ferrozone.secretName" -}}
{{- $root := first . }}{{ $key := last . -}}
{{ get $root.Values.existingSecrets $key | default (print (include "ferrozone.name" $root) "-" (kebabcase $key)) }}
{{- end }}

{{/* The names of a pod's volumes, as a list in JSON: "data", "data2", "data3" ... */}}
{{- define "ferrozone.volumeNames" -}}
{{- $names := list "data" }}
{{- $count := dig "storage" "volumes" 1 (get .Values .Values.mode) }}
{{- range untilStep 2 (add1 $count | int) 1 }}{{ $names = append $names (print "data" .) }}{{ end }}
{{- toJson $names }}
{{- end }}

{{/* The bytes of a size. The API server rewrites sizes, such as 1.5Gi to 1536Mi. */}}
{{- define "ferrozone.bytes" -}}
{{- $units := dict "m" 0.001 "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 }}
{{- $number := regexFind "^[0-9.]+" . }}
{{- mulf $number (get $units (trimPrefix $number .)) | printf "%.0f" }}
{{- end }}

{{/* A checksum of all values whose change restarts the pods. */}}
{{- define "ferrozone.checksum" -}}
{{- $shared := pick .Values "image" "existingSecrets" "tlsSecret" "podAnnotations" "podLabels"
  "priorityClassName" "podSecurityContext" "extraEnv" "extraVolumes" "extraVolumeMounts"
  "clusterDomain" }}
{{- $pod := get .Values .Values.mode }}
{{- $own := pick $pod "resources" "nodeSelector" "tolerations" "topologyKey" }}
{{- list (include "ferrozone.settings" .) $shared $own | toJson | sha256sum }}
{{- end }}

{{/* Writes TOML. Helm's toToml would write the numbers of a values file as floats. */}}
{{- define "ferrozone.toml" -}}
{{- $tables := list }}
{{- range $key, $value := . }}
{{- if kindIs "map" $value }}
{{- $tables = append $tables (printf "[%s]%s" $key (include "ferrozone.toml" $value)) }}
{{- else if and $value (kindIs "slice" $value) (kindIs "map" (first $value)) }}
{{- range $value }}
{{- $tables = append $tables (printf "[[%s]]%s" $key (include "ferrozone.toml" .)) }}
{{- end }}
{{- else if not (kindIs "invalid" $value) }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{- end }}
{{- range $tables }}

{{ . }}
{{- end }}
{{- end }}
