{{- $name := include "ferrozone.name" . }}
{{- $set := include "ferrozone.setName" . }}
{{- $isCluster := eq .Values.mode "cluster" }}
{{- $pod := get .Values .Values.mode }}
{{- $storage := $pod.storage }}
{{- $volumes := include "ferrozone.volumeNames" . | fromJsonArray | sortAlpha }}
{{- $scheme := ternary "HTTPS" "HTTP" $isCluster }}

{{- $secrets := dict "root" (include "ferrozone.secretName" (list . "root")) }}
{{- if $isCluster }}
{{- $_ := set $secrets "join" (include "ferrozone.secretName" (list . "join")) }}
{{- end }}
{{- if .Values.serviceMonitor.enabled }}
{{- $_ := set $secrets "metrics-token" (include "ferrozone.secretName" (list . "metricsToken")) }}
{{- end }}
{{- with .Values.tlsSecret }}{{ $_ := set $secrets "tls" . }}{{ end }}

{{- $selector := include "ferrozone.selector" . | fromYaml }}
{{- $_ := set $selector "app.kubernetes.io/component" (include "ferrozone.component" .) }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $set }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "ferrozone.labels" $ | nindent 4 }}
spec:
  replicas: {{ ternary 0 ($pod.replicas | default 1) (and $isCluster $.Values.cluster.stopped) }}
  serviceName: {{ $name }}-pods
  # Pods wait for one another by themselves, and one that fails must not keep the others down.
  podManagementPolicy: Parallel
  {{- if $isCluster }}
  # Load balancers need a moment to find a restarted pod before the next one stops.
  minReadySeconds: 10
  {{- end }}
  selector:
    matchLabels:
      {{- toYaml $selector | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (deepCopy $selector) $.Values.podLabels | toYaml | nindent 8 }}
      annotations:
        checksum/values: {{ include "ferrozone.checksum" . }}
        {{- with $.Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # The preStop hook takes 5 s, and open requests get 25 s (s3.shutdown_deadline).
      terminationGracePeriodSeconds: 60
      securityContext:
        {{- toYaml $.Values.podSecurityContext | nindent 8 }}
      {{- with $.Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ . | quote }}
        {{- end }}
      {{- end }}
      {{- with $.Values.priorityClassName }}
      priorityClassName: {{ . | quote }}
      {{- end }}
      {{- with $pod.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with $pod.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with $pod.topologyKey }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: {{ . | quote }}
              labelSelector: { matchLabels: {{ toJson $selector }} }
      {{- end }}
      containers:
        - name: ferrozone
          image: {{ include "ferrozone.image" $ | quote }}
          imagePullPolicy: {{ $.Values.image.pullPolicy }}
          args: [server, --config, /etc/ferrozone/server.toml]
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            # For `kubectl exec POD -- ferrozone admin ...`.
            - name: FERROZONE_CONFIG
              value: /etc/ferrozone/server.toml
            # A pod starts only when all its volumes are mounted, and they may share a device.
            - name: FERROZONE_ONE_DEVICE
              value: "true"
            - name: FERROZONE_ROOT_USER_FILE
              value: /secrets/root/AWS_ACCESS_KEY_ID
            - name: FERROZONE_ROOT_PASSWORD_FILE
              value: /secrets/root/AWS_SECRET_ACCESS_KEY
            {{- if $isCluster }}
            {{- $domain := include "ferrozone.podDomain" . }}
            - name: FERROZONE_NODE__NAME
              value: $(POD_NAME)
            - name: FERROZONE_ADVERTISE
              value: $(POD_NAME).{{ $domain }}
            # Always the first three, so that another number of pods restarts none.
            - name: FERROZONE_PEERS
              value: {{ printf "%[1]s-0.%[2]s,%[1]s-1.%[2]s,%[1]s-2.%[2]s" $set $domain }}
            - name: FERROZONE_JOIN_FILE
              value: /secrets/join/secret
            {{- end }}
            {{- with $.Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - { name: admin, containerPort: 9001 }
            {{- if $isCluster }}
            - { name: internal, containerPort: 9002 }
            {{- end }}
            - { name: s3, containerPort: 9000 }
            - { name: console, containerPort: 9003 }
          # The port answers before recovery begins, so a long recovery restarts nothing.
          startupProbe:
            httpGet: { path: /healthz/live, port: admin, scheme: {{ $scheme }} }
            periodSeconds: 2
            # A new pod of a cluster opens it only when it has joined, and may wait a day for that.
            failureThreshold: {{ ternary 43200 150 $isCluster }}
          livenessProbe:
            httpGet: { path: /healthz/live, port: admin, scheme: {{ $scheme }} }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            # A restart or an eviction of the next pod waits until this one's voters have caught up.
            httpGet: { path: {{ ternary "/healthz/caught-up" "/healthz/ready" $isCluster }}, port: admin, scheme: {{ $scheme }} }
            {{- if $isCluster }}
            # Many versions of Kubernetes ignore minReadySeconds for Parallel (kubernetes#119234).
            initialDelaySeconds: 10
            {{- end }}
            periodSeconds: 3
            timeoutSeconds: 3
          # Services and ingress controllers send new connections here for a moment longer.
          lifecycle:
            preStop: { sleep: { seconds: 5 } }
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          resources:
            {{- toYaml $pod.resources | nindent 12 }}
          volumeMounts:
            - { name: config, mountPath: /etc/ferrozone, readOnly: true }
            {{- range $volume, $_ := $secrets }}
            - { name: {{ $volume }}, mountPath: /secrets/{{ $volume }}, readOnly: true }
            {{- end }}
            {{- range append $volumes "tmp" }}
            - { name: {{ . }}, mountPath: /{{ . }} }
            {{- end }}
            {{- with $.Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: config
          configMap: { name: {{ $name }} }
        {{- range $volume, $secret := $secrets }}
        # 288 is the mode 0440. The server refuses keys that every user can read.
        - name: {{ $volume }}
          secret: { secretName: {{ $secret | quote }}, defaultMode: 288 }
        {{- end }}
        - { name: tmp, emptyDir: {} }
        {{- with $.Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    {{- range $volume := $volumes }}
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: {{ $volume }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $storage.className }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests: { storage: {{ $storage.size | quote }} }
    {{- end }}
{{- if $isCluster }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $set }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "ferrozone.labels" $ | nindent 4 }}
spec:
  # This keeps a majority of the voters, and two of the three replicas of every object.
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- toYaml $selector | nindent 6 }}
{{- end }}
