{{- if .Values.serviceMonitor.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "ferrozone.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- merge (include "ferrozone.labels" . | fromYaml) .Values.serviceMonitor.labels | toYaml | nindent 4 }}
spec:
  # The headless Service has all pods, also those that are not ready.
  selector:
    matchLabels:
      {{- include "ferrozone.selector" . | nindent 6 }}
      app.kubernetes.io/component: pods
  endpoints:
    - port: admin
      path: /metrics
      {{- if eq .Values.mode "cluster" }}
      # The pods make their own authority, so no Secret has it.
      scheme: https
      tlsConfig: { insecureSkipVerify: true }
      {{- end }}
      interval: {{ .Values.serviceMonitor.interval }}
      authorization:
        credentials:
          name: {{ include "ferrozone.secretName" (list . "metricsToken") | quote }}
          key: token
      relabelings:
        # The alert rules expect "ferrozone" in the job's name.
        - { action: replace, targetLabel: job, replacement: ferrozone/{{ .Release.Name }} }
        # A pod's address changes at each restart, but its name stays.
        - { action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
{{- end }}
