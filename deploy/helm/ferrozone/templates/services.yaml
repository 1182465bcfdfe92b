{{- $name := include "ferrozone.name" . }}
{{- $component := include "ferrozone.component" . }}
{{- $protocol := ternary "https" "http" (ne .Values.tlsSecret "") -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "ferrozone.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  {{- if ne .Values.service.type "ClusterIP" }}
  # Keeps the clients' addresses, on which policies and the limit of wrong signatures depend.
  externalTrafficPolicy: Local
  {{- end }}
  selector:
    {{- include "ferrozone.selector" . | nindent 4 }}
    app.kubernetes.io/component: {{ $component }}
  ports:
    - { name: s3, port: 9000, targetPort: s3, appProtocol: {{ $protocol }} }
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-console
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "ferrozone.labels" . | nindent 4 }}
  {{- with .Values.service.consoleAnnotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  # Only one pod, because a session is known only to the process at which it began.
  selector:
    {{- include "ferrozone.selector" . | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ $name }}-{{ $component }}-0
  ports:
    {{- if eq .Values.mode "cluster" }}{{ $protocol = "https" }}{{ end }}
    - { name: console, port: 9003, targetPort: console, appProtocol: {{ $protocol }} }
---
# Gives each pod its name in DNS.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-pods
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "ferrozone.labels" . | nindent 4 }}
    app.kubernetes.io/component: pods
spec:
  clusterIP: None
  # Pods call one another to join, before they are ready, and while they stop.
  publishNotReadyAddresses: true
  selector:
    {{- include "ferrozone.selector" . | nindent 4 }}
  ports:
    - { name: admin, port: 9001, targetPort: admin }
