# docs/guides/kubernetes.md explains how to use these values.

# "server" runs one pod. "cluster" runs three or more, and goes on without any one of them.
mode: server

# No image is published. Build it, and push it to a registry that your cluster can reach.
image:
  repository: ferrozone
  # A cluster refuses "latest". Give each build a tag of its own.
  tag: latest
  pullPolicy: IfNotPresent
  pullSecrets: []

# The settings of docs/reference/settings.md, for all pods. They are stored in a ConfigMap, so they
# must not contain secrets. For example:
#   buckets: [photos]
#   s3: { region: eu-1, trusted_proxies: [10.244.7.0/24] }
config: {}

# Names of Secrets that you made. For each empty name, the first install generates a Secret and
# later upgrades keep it. With `helm template`, Argo CD or the like, name your own.
existingSecrets:
  # The root user: AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  root: ""
  # In a cluster, 32 or more random characters by which pods join: secret.
  join: ""
  # With serviceMonitor.enabled, the bearer token for /metrics: token.
  metricsToken: ""

# The name of a Secret with tls.crt and tls.key. If it is set, S3 and the console speak HTTPS.
tlsSecret: ""

# The pod of the mode "server".
server:
  storage:
    # Three or more volumes tolerate the failure of any one, and a third of the space is usable.
    # With four or more, erasure coding makes that a half to two thirds.
    volumes: 1
    size: 20Gi
    # Empty for the default StorageClass.
    className: ""
  resources:
    requests: { cpu: 100m, memory: 512Mi }
    limits: { memory: 2Gi }
  nodeSelector: {}
  tolerations: []

# The pods of the mode "cluster".
cluster:
  # Stops all pods and keeps their volumes.
  stopped: false
  # The node label whose values fail independently. Two pods never share a value. Empty for trials
  # on one machine.
  topologyKey: kubernetes.io/hostname
  # At least 3. A store that is installed with 4 or more is erasure-coded, which cannot be undone.
  replicas: 3
  # To lower replicas, decommission the pods with the highest numbers, and list these numbers.
  decommissioned: []
  storage:
    volumes: 1
    size: 100Gi
    className: ""
  resources:
    requests: { cpu: 100m, memory: 1Gi }
    limits: { memory: 4Gi }
  nodeSelector: {}
  tolerations: []

# The Service of S3, on port 9000.
service:
  type: ClusterIP
  annotations: {}
  # For the console's Service, if an ingress controller must be told there that it speaks HTTPS.
  consoleAnnotations: {}

ingress:
  enabled: false
  className: ""
  # The controller must accept bodies of any size, and should not buffer them.
  annotations: {}
  # The host name of S3.
  host: ""
  # Also route BUCKET.HOST. This needs a wildcard in DNS and in the certificate.
  virtualHosts: false
  # The host name of the console. Without it, the console has no route.
  consoleHost: ""
  # The name of a Secret with the certificate for these names.
  tlsSecret: ""

# For the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}

# These apply to all pods.
podAnnotations: {}
podLabels: {}
priorityClassName: ""
# On OpenShift, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  # Otherwise every start would wait until the kubelet has changed the owner of every file.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# The address on which the pods listen. Write "[::]" if they have IPv6 addresses.
bindAddress: 0.0.0.0
clusterDomain: cluster.local
# The prefix of all names. By default it is the release's name, with "-ferrozone" if that lacks it.
fullnameOverride: ""
