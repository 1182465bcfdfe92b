{{- /*
One StatefulSet for a server, three for a cluster. Gateways have one too, because other pods call
each of them by its name.
*/}}
{{- $name := include "ferrozone.name" . }}
{{- $isCluster := eq .Values.mode "cluster" }}
{{- $components := ternary (pick .Values.cluster "meta" "datanode" "gateway") (pick .Values "server") $isCluster }}

{{- $secrets := dict "root" (include "ferrozone.secretName" (list . "root")) }}
{{- if $isCluster }}
{{- $_ := set $secrets "cluster-key" (include "ferrozone.secretName" (list . "clusterKey")) }}
{{- $_ := set $secrets "node-certificate" (include "ferrozone.secretName" (list . "nodeCertificate")) }}
{{- end }}
{{- if .Values.serviceMonitor.enabled }}
{{- $_ := set $secrets "metrics-token" (include "ferrozone.secretName" (list . "metricsToken")) }}
{{- end }}

{{- range $component, $pod := $components }}
{{- $servesS3 := has $component (list "server" "gateway") }}
{{- $file := printf "/etc/ferrozone/%s.toml" (ternary "$(POD_NAME)" $component (eq $component "meta")) }}

{{- $ownSecrets := deepCopy $secrets }}
{{- if and $servesS3 $.Values.tlsSecret }}{{ $_ := set $ownSecrets "tls" $.Values.tlsSecret }}{{ end }}

{{- /* The sizes of the volumes, by name, and the directories that need not outlive the pod. */}}
{{- $claims := dict }}
{{- with $pod.storage }}
{{- range include "ferrozone.volumeNames" (.volumes | default 1) | fromJsonArray }}
{{- $_ := set $claims . $pod.storage.size }}
{{- end }}
{{- with .markerSize }}{{ $_ := set $claims "marker" . }}{{ end }}
{{- end }}
{{- $scratch := list "tmp" }}
{{- range ternary (list "data" "marker") list $isCluster }}
{{- if not (hasKey $claims .) }}{{ $scratch = append $scratch . }}{{ end }}
{{- end }}

{{- $selector := include "ferrozone.selector" $ | fromYaml }}
{{- $_ := set $selector "app.kubernetes.io/component" $component }}
{{- if eq $component "meta" }}
{{- /* A selector cannot be changed, so the API server refuses another number of first voters. */}}
{{- $_ := set $selector "ferrozone/first-voters" (toString $pod.replicas) }}
{{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}-{{ $component }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "ferrozone.labels" $ | nindent 4 }}
spec:
  replicas: {{ ternary 0 ($pod.replicas | default 1) (and $isCluster $.Values.cluster.stopped) }}
  serviceName: {{ $name }}-pods
  # Pods wait for one another by themselves, and one that fails must not keep the others down.
  podManagementPolicy: Parallel
  {{- if $isCluster }}
  # A restarted pod needs a moment to catch up before the next one stops.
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
        checksum/values: {{ include "ferrozone.checksum" (list $ $component) }}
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
      {{- if and $isCluster $.Values.cluster.topologyKey }}
      {{- $term := dict "topologyKey" $.Values.cluster.topologyKey "labelSelector" (dict "matchLabels" $selector) }}
      affinity:
        podAntiAffinity:
          {{- if $pod.storage }}
          requiredDuringSchedulingIgnoredDuringExecution:
            {{- list $term | toYaml | nindent 12 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            {{- list (dict "weight" 100 "podAffinityTerm" $term) | toYaml | nindent 12 }}
          {{- end }}
      {{- end }}
      containers:
        - name: ferrozone
          image: {{ include "ferrozone.image" $ | quote }}
          imagePullPolicy: {{ $.Values.image.pullPolicy }}
          args: [server, --config, {{ $file | quote }}]
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            # For `kubectl exec POD -- ferrozone admin ...`.
            - name: FERROZONE_CONFIG
              value: {{ $file | quote }}
            # A pod starts only when all its volumes are mounted, and they may share a device.
            - name: FERROZONE_ONE_DEVICE
              value: "true"
            - name: FERROZONE_ROOT_USER_FILE
              value: /secrets/root/AWS_ACCESS_KEY_ID
            - name: FERROZONE_ROOT_PASSWORD_FILE
              value: /secrets/root/AWS_SECRET_ACCESS_KEY
            {{- if has $component (list "datanode" "gateway") }}
            - name: FERROZONE_NODE__NAME
              value: $(POD_NAME)
            - name: FERROZONE_INTERNAL__ADVERTISE
              value: $(POD_NAME).{{ include "ferrozone.podDomain" $ }}:9002
            {{- end }}
            {{- with $.Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - { name: admin, containerPort: 9001 }
            {{- if $isCluster }}
            - { name: internal, containerPort: 9002 }
            {{- end }}
            {{- if $servesS3 }}
            - { name: s3, containerPort: 9000 }
            - { name: console, containerPort: 9003 }
            {{- end }}
          # The port answers before recovery begins, so a long recovery restarts nothing.
          startupProbe:
            httpGet: { path: /healthz/live, port: admin }
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: { path: /healthz/live, port: admin }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /healthz/ready, port: admin }
            {{- if and $isCluster $pod.storage }}
            # Many versions of Kubernetes ignore minReadySeconds for Parallel (kubernetes#119234).
            initialDelaySeconds: 10
            {{- end }}
            periodSeconds: 3
            timeoutSeconds: 3
          {{- if $servesS3 }}
          # Services and ingress controllers send new connections here for a moment longer.
          lifecycle:
            preStop: { sleep: { seconds: 5 } }
          {{- end }}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          resources:
            {{- toYaml $pod.resources | nindent 12 }}
          volumeMounts:
            - { name: config, mountPath: /etc/ferrozone, readOnly: true }
            {{- range $volume, $_ := $ownSecrets }}
            - { name: {{ $volume }}, mountPath: /secrets/{{ $volume }}, readOnly: true }
            {{- end }}
            {{- range concat (keys $claims | sortAlpha) $scratch }}
            - { name: {{ . }}, mountPath: /{{ . }} }
            {{- end }}
            {{- with $.Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: config
          configMap: { name: {{ $name }} }
        {{- range $volume, $secret := $ownSecrets }}
        # 288 is the mode 0440. The server refuses keys that every user can read.
        - name: {{ $volume }}
          secret: { secretName: {{ $secret | quote }}, defaultMode: 288 }
        {{- end }}
        {{- range $scratch }}
        - name: {{ . }}
          emptyDir: {}
        {{- end }}
        {{- with $.Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  {{- with $claims }}
  volumeClaimTemplates:
    {{- range $volume, $size := . }}
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: {{ $volume }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $pod.storage.className }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests: { storage: {{ $size | quote }} }
    {{- end }}
  {{- end }}
{{- if $isCluster }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}-{{ $component }}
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
{{- end }}
