# README.md lists these values, and docs/operations/kubernetes.md in the repository explains how to operate the cluster.

# Names are fixed at installation, because the cluster stores its members' addresses.
nameOverride: ""
fullnameOverride: ""
clusterDomain: cluster.local
commonLabels: {}
commonAnnotations: {}

image:
  # The name of a locally built or loaded image. Always include the registry, because CRI-O refuses an ambiguous short name.
  repository: docker.io/library/holdfast
  # The default is the chart's appVersion.
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
  # Names of secrets.
  pullSecrets: []

# 1, 3, 5, 7 or 9. Raising it adds members.
replicas: 3
# To lower `replicas`, first run `holdfast member remove`, and then set this to the new number too.
confirmShrinkTo: 0

# `cluster_id` of `holdfast status -o json`. The pods then accept only that cluster's data, and never bootstrap an empty cluster.
# Helm prevents a second bootstrap automatically; with `helm template` or Argo CD, set this after the first start.
clusterId: ""

replacement:
  # The leader replaces a node that returns with an empty volume, and adds the nodes of new replicas.
  enabled: true
  # How long the old node must have been disconnected.
  after: 1m

# Further node settings, spelled as in the configuration file, such as `history: 1h`.
config: {}

# Without a memory request, Kubernetes reserves the whole limit. That suits a node, whose caches grow into the available memory.
resources:
  requests: {cpu: 500m}
  limits: {memory: 2Gi}
# A node follows its container's memory limit, also after a resize. This lowers its share to a percentage (--memory-max); 0 sets none.
# For a fixed size, set config.memory_max instead.
memoryPercent: 0

persistence:
  # Kubernetes does not let an upgrade change the size or the class.
  size: 20Gi
  # Empty for the default class, or "-" for no class.
  storageClass: ""
  # The StatefulSet's persistentVolumeClaimRetentionPolicy. By default, claims outlive both scaling and the release.
  # With `whenScaled: Delete`, scaling to zero deletes all data.
  retentionPolicy: {}
  # A secret whose key `key` holds the keys that encrypt the volumes' data. Keep a copy outside Kubernetes.
  # A node refuses a volume that was created without it.
  keySecret: ""

tls:
  # selfSigned: a Job creates a CA and issues the certificates.
  # certManager: cert-manager issues and renews them.
  # secret: you provide them.
  # disabled: no encryption and no authentication.
  mode: selfSigned
  # For the mode `secret`: the nodes' tls.crt, tls.key and ca.crt. The default is FULLNAME-tls.
  existingSecret: ""
  # Secrets with your own client certificates for the users `root` and `backup`.
  existingClientSecrets: {}
  # A secret whose key `ca.crl` has certificate revocation lists. The nodes reload it without a restart.
  crlSecret: ""
  # Users that get a client certificate, each in the secret FULLNAME-client-USER.
  clients: []
  # Further names of the nodes, such as that of a load balancer.
  extraDnsNames: []
  extraIpAddresses: []
  selfSigned:
    days: 1825
  certManager:
    # The default is a CA for this release alone. Another issuer must write ca.crt.
    issuerRef: {}
    duration: 2160h

auth:
  # Adds the administrator `root`, which enables authentication. Until then, the nodes admit only `root`.
  # Setting it back to false does not disable authentication.
  # auto: true for a new cluster with TLS; an existing cluster stays as it is. `helm template` and Argo CD take every cluster for new.
  enabled: auto
  # A secret with the key `password`, which is read once. Without it, `root` logs in only with its certificate.
  rootPasswordSecret: ""
  # Lets users log in with JWTs, such as projected service-account tokens.
  jwt:
    # A ConfigMap whose key `keys` holds the issuer's public keys, as PEM or JWKS. The nodes reload it.
    keysConfigMap: ""
    # Instead of a ConfigMap: a sidecar that fetches the keys of this Kubernetes cluster's service accounts every 20 s.
    kubernetesKeys:
      enabled: false
      # Any image with `sh` and `curl`.
      image: docker.io/curlimages/curl:8.11.1
      resources: {requests: {cpu: 5m, memory: 16Mi}, limits: {memory: 64Mi}}
    issuer: ""
    audience: holdfast
    userClaim: sub

etcd:
  enabled: false
  # required, optional or "off"
  clientCerts: required
  plaintext: false

zookeeper:
  enabled: false
  # required, optional or "off"
  clientCerts: required
  plaintext: false
  # Admits clients that are not users of the cluster, even with authentication.
  anonymous: false
  # A secret whose key `users` has one NAME:PASSWORD per line, for SASL.
  saslUsersSecret: ""

kafka:
  enabled: false
  # required, optional or "off". Clients that only log in with SASL need one of the last two.
  clientCerts: required
  plaintext: false
  # The address at which clients reach each pod, such as "$(POD_NAME).kafka.example.org:9092".
  # By default, it is the pod's DNS name within the Kubernetes cluster.
  advertise: ""

service:
  type: ClusterIP
  labels: {}
  annotations: {}
  loadBalancerSourceRanges: []

podDisruptionBudget:
  enabled: true

networkPolicy:
  enabled: true
  # NetworkPolicy peers that may reach the client ports and the metrics ports. An empty list admits everyone.
  clientsFrom: []
  metricsFrom: []

metrics:
  # Adds the prometheus.io annotations to the pods.
  podAnnotations: true
  serviceMonitor:
    enabled: false
    labels: {}
    interval: 15s
    relabelings: []
    metricRelabelings: []
  # The alerts expect the job names that the ServiceMonitor sets.
  prometheusRule:
    enabled: false
    labels: {}
    alertLabels: {}
    disabledAlerts: []
  # A ConfigMap for Grafana's dashboard sidecar.
  dashboard:
    enabled: false
    labels: {grafana_dashboard: "1"}
    annotations: {}

# required: one node per host. preferred: nodes may share a host, as in a test cluster.
podAntiAffinity: required
affinity: {}
# The chart adds the label selector.
topologySpreadConstraints:
  - {topologyKey: topology.kubernetes.io/zone, maxSkew: 1, whenUnsatisfiable: ScheduleAnyway}
nodeSelector: {}
tolerations: []
priorityClassName: ""

podLabels: {}
podAnnotations: {}
# For the pods of `helm test` and of all Jobs but the restore, for example to opt out of a service mesh's sidecar.
jobAnnotations: {}
serviceAccountName: ""
terminationGracePeriodSeconds: 60

# Both apply to all pods of the chart, and meet the restricted Pod Security Standard.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  # If the profile blocks io_uring, a node falls back to ordinary system calls and logs that.
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

extraEnv: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []
extraInitContainers: []
extraContainers: []

backup:
  enabled: false
  # s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX, or file:///backups with existingClaim.
  url: ""
  # One backup agent is active, and the others are spares.
  replicas: 2
  every: 10s
  baseEvery: 24h
  # To shorten it, also add --confirm-keep=TIME to extraArgs.
  keep: 7d
  # Key prefixes that are not backed up.
  exclude: []
  # A secret whose entries become environment variables, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  credentialsSecret: ""
  # A secret whose key `key` holds the encryption keys. Keep a copy outside Kubernetes.
  keySecret: ""
  # Allows backups without keySecret although persistence.keySecret encrypts the volumes.
  plaintext: false
  # A claim to mount at /backups. Spares on other hosts need the access mode ReadWriteMany.
  existingClaim: ""
  store:
    endpoint: ""
    region: ""
    allowHttp: false
    # A secret whose key `ca.crt` verifies the endpoint.
    caSecret: ""
    # Asks the instance metadata service for credentials.
    instanceCredentials: false
  spool:
    # How much a backup agent buffers while the store is down.
    size: 1Gi
    # The volume source for the spool, and for the temporary files of verification and restore. The default is an emptyDir.
    volume: {}
  serviceAccount:
    # The default is a new account, FULLNAME-backup, with these annotations.
    existingName: ""
    annotations: {}
  resources:
    requests: {cpu: 100m, memory: 256Mi}
    limits: {memory: 1Gi}
  affinity: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podLabels: {}
  podAnnotations: {}
  extraArgs: []
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []

# A Job that restores backup.url into this cluster, which must be empty. It uses the settings under `backup`.
restore:
  enabled: false
  # A time or a revision. The default is the latest restorable point.
  at: ""
  revision: 0
  # The ID of the lost cluster, if the URL holds the backups of several.
  cluster: ""
  extraArgs: []
