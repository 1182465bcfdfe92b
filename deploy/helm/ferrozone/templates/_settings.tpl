{{/*
The settings of the pods, in JSON. The user's `config` overrides the defaults, and the chart's
addresses and paths override both.
*/}}
{{- define "ferrozone.settings" -}}
{{- $values := .Values }}
{{- $settings := deepCopy $values.config }}

{{- $ingress := $values.ingress }}
{{- if $ingress.enabled }}
{{- $url := printf "%s://%s" (ternary "https" "http" (ne $ingress.tlsSecret "")) $ingress.host }}
{{- $defaults := dict "s3" (dict "domains" (list $ingress.host)) "console" (dict "s3_url" $url) }}
{{- $settings = mergeOverwrite $defaults $settings }}
{{- end }}

{{- $own := dict "data_dir" "/data" "admin" (dict "address" (print $values.bindAddress ":9001")) }}
{{- if $values.serviceMonitor.enabled }}
{{- $_ := set $own.admin "metrics_token_file" "/secrets/metrics-token/token" }}
{{- end }}

{{- range $section, $port := dict "s3" ":9000" "console" ":9003" }}
{{- $keys := dict "address" (print $values.bindAddress $port) }}
{{- if $values.tlsSecret }}
{{- $_ := merge $keys (dict "certificate" "/secrets/tls/tls.crt" "key" "/secrets/tls/tls.key") }}
{{- end }}
{{- $_ := set $own $section $keys }}
{{- end }}
{{- if eq $values.mode "cluster" }}
{{- $_ := set $own "internal" (dict "address" (print $values.bindAddress ":9002")) }}
{{- end }}

{{- $disks := list }}
{{- range include "ferrozone.volumeNames" . | fromJsonArray }}
{{- $disks = append $disks (print "/" .) }}
{{- end }}
{{- if gt (len $disks) 1 }}{{ $_ := set (unset $own "data_dir") "disks" $disks }}{{ end }}

{{- mergeOverwrite $settings $own | toJson }}
{{- end }}
