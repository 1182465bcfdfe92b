{{- with .Values.ingress }}
{{- if .enabled }}
{{- $name := include "ferrozone.name" $ }}
{{- $s3 := dict "name" $name "port" (dict "name" "s3") }}
{{- $routes := dict .host $s3 }}
{{- if .virtualHosts }}{{ $_ := set $routes (print "*." .host) $s3 }}{{ end }}
{{- $hosts := append (keys $routes) .consoleHost | compact | sortAlpha }}
{{- $ingresses := dict $name $routes }}
{{- with .consoleHost }}
{{- $console := dict "name" (print $name "-console") "port" (dict "name" "console") }}
{{- /* A cluster's console speaks HTTPS, and controllers set the protocol for a whole Ingress. */}}
{{- if eq $.Values.mode "cluster" }}{{ $_ := set $ingresses $console.name (dict . $console) }}
{{- else }}{{ $_ := set $routes . $console }}{{ end }}
{{- end }}

{{- range $ingress, $rules := $ingresses }}
{{- $annotations := dict }}
{{- if ne $ingress $name }}
{{- $_ := set $annotations "nginx.ingress.kubernetes.io/backend-protocol" "HTTPS" }}
{{- end }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ $ingress }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "ferrozone.labels" $ | nindent 4 }}
  {{- with merge $annotations ($.Values.ingress.annotations | default dict) }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with $.Values.ingress.className }}
  ingressClassName: {{ . | quote }}
  {{- end }}
  {{- with $.Values.ingress.tlsSecret }}
  tls:
    - secretName: {{ . | quote }}
      hosts: {{ toJson $hosts }}
  {{- end }}
  rules:
    {{- range $host, $service := $rules }}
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
{{- end }}
