{{- with .Values.ingress }}
{{- if .enabled }}
{{- $name := include "ferrozone.name" $ }}
{{- $s3 := dict "name" $name "port" (dict "name" "s3") }}
{{- $routes := dict .host $s3 }}
{{- if .virtualHosts }}{{ $_ := set $routes (print "*." .host) $s3 }}{{ end }}
{{- with .consoleHost }}
{{- $_ := set $routes . (dict "name" (print $name "-console") "port" (dict "name" "console")) }}
{{- end -}}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "ferrozone.labels" $ | nindent 4 }}
  {{- with .annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with .className }}
  ingressClassName: {{ . | quote }}
  {{- end }}
  {{- with .tlsSecret }}
  tls:
    - secretName: {{ . | quote }}
      hosts: {{ keys $routes | sortAlpha | toJson }}
  {{- end }}
  rules:
    {{- range $host, $service := $routes }}
    - host: {{ $host | quote }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service:
                {{- toYaml $service | nindent 16 }}
    {{- end }}
{{- end }}
{{- end }}
