{{/*
The settings of a component's pods, in JSON. Takes the root context and the component. The user's
`config` overrides the defaults, and the chart's addresses and paths override both.
*/}}
{{- define "ferrozone.settings" -}}
{{- $root := first . }}{{ $component := last . }}{{ $values := $root.Values }}
{{- $settings := deepCopy $values.config }}
{{- $servesS3 := has $component (list "server" "gateway") }}

{{- $ingress := $values.ingress }}
{{- if and $servesS3 $ingress.enabled }}
{{- $url := printf "%s://%s" (ternary "https" "http" (ne $ingress.tlsSecret "")) $ingress.host }}
{{- $defaults := dict "s3" (dict "domains" (list $ingress.host)) "console" (dict "s3_url" $url) }}
{{- $settings = mergeOverwrite $defaults $settings }}
{{- end }}

{{- $own := dict "data_dir" "/data" "admin" (dict "address" (print $values.bindAddress ":9001")) }}
{{- if $values.serviceMonitor.enabled }}
{{- $_ := set $own.admin "metrics_token_file" "/secrets/metrics-token/token" }}
{{- end }}

{{- if $servesS3 }}
{{- range $section, $port := dict "s3" ":9000" "console" ":9003" }}
{{- $keys := dict "address" (print $values.bindAddress $port) }}
{{- if $values.tlsSecret }}
{{- $_ := merge $keys (dict "certificate" "/secrets/tls/tls.crt" "key" "/secrets/tls/tls.key") }}
{{- end }}
{{- $_ := set $own $section $keys }}
{{- end }}
{{- end }}

{{- $pod := get $values.cluster $component | default $values.server }}
{{- $volumes := dig "storage" "volumes" 1 $pod | int }}
{{- if gt $volumes 1 }}
{{- $disks := list }}
{{- range include "ferrozone.volumeNames" $volumes | fromJsonArray }}
{{- $disks = append $disks (print "/" .) }}
{{- end }}
{{- $_ := set (unset $own "data_dir") "disks" $disks }}
{{- end }}

{{- if ne $component "server" }}
{{- $roles := ternary (list "om" "scm") (list $component) (eq $component "meta") }}
{{- $_ := set $own "node" (dict "roles" (append $roles "admin")) }}
{{- $_ := set $own "cluster" (dict "key_file" "/secrets/cluster-key/cluster.json" "marker_dir" "/marker") }}
{{- $_ := set $own "om" (dict "replication" "three") }}
{{- $_ := set $own "internal" (dict
  "transport" "http"
  "address" (print $values.bindAddress ":9002")
  "tls" true
  "certificate" "/secrets/node-certificate/tls.crt"
  "key" "/secrets/node-certificate/tls.key"
  "ca" "/secrets/node-certificate/ca.crt") }}

{{- $voters := list }}
{{- range until (int $values.cluster.meta.replicas) }}
{{- $name := printf "%s-meta-%d" (include "ferrozone.name" $root) . }}
{{- $voters = append $voters (dict
  "name" $name
  "raft_id" (add1 .)
  "address" (printf "%s.%s:9002" $name (include "ferrozone.podDomain" $root))
  "incarnation" (include "ferrozone.incarnation" (add1 .))) }}
{{- end }}
{{- $_ := set $own "meta" $voters }}
{{- end }}

{{- mergeOverwrite $settings $own | toJson }}
{{- end }}

{{/* The incarnation of a raft id. It need not be random, because the chart never reuses an id. */}}
{{- define "ferrozone.incarnation" -}}
{{ printf "00000000-0000-4000-8000-%012d" . }}
{{- end }}
