# The guide is docs/operations/containers.md#run-on-kubernetes. Changing a value never restarts a node.

image:
  repository: localhost/drachma
  # Default: the chart's version.
  tag: ""
  pullPolicy: IfNotPresent
  # Such as [{ name: registry }].
  pullSecrets: []

# Each group gets its own nodes: with three replicas, g1 has n1 to n3, and g2 has n4 to n6. Never lower it.
groups: 1
# 1, 3, 5 or 7. It determines the nodes' ids, so do not change it later.
replicas: 3
# The groups that you have removed with their nodes, such as [g2]. Their ids are never used again.
removedGroups: []
# Three or more values of the label topology.kubernetes.io/zone, which the nodes get in turn. Volumes stay in their
# zones, so do not change it later.
zones: []
# The id that `drachma cluster init` prints. With it, nodes without data refuse to become a second, empty ledger.
clusterId: ""

# Tables of cluster.toml; see docs/reference/configuration.md.
config:
  placement:
    # These two can never change.
    shards: 64
    locality_bits: 0
    # The zones in which leaders should be, such as those of your application.
    leader_zones: []
  limits:
    # Old values of keys are erased after seven days.
    key_change_seconds: 604800

# Each node's volume. It needs an SSD that honours fsync.
storage:
  size: 100Gi
  # Default: the default storage class.
  className: ""

# For each node; see docs/operations/deploy.md#size-the-machines. With a CPU limit, leaders miss their heartbeats.
resources:
  requests: { cpu: 2, memory: 8Gi }
  limits: { memory: 8Gi }
# For each other pod.
toolResources:
  requests: { cpu: 50m, memory: 128Mi }
  limits: { memory: 2Gi }

# Gives each node its own machine. Turn it off only for a trial.
antiAffinity: true

# These apply to all pods.
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }

tls:
  # Whether a Job creates missing certificates. Otherwise you supply the Secrets.
  create: true
  # Raise it to make the Job renew all certificates but the CA's.
  generation: 1
  # The step of replacing the CA that the Job takes: trust, users, nodes or retire. Follow the guide.
  replaceCa: ""
  # Your own Secret for HTTPS, with a key and its certificate in tls-combined.pem.
  httpsSecret: ""
  # Text to append to the nodes' access.toml, such as a rescue user.
  extraAccess: ""

# A pod for running commands as the user `owner`. It also has the CA's key.
admin:
  enabled: true

networkPolicy:
  enabled: true
  # The peers, in the format of a NetworkPolicy, that may reach ports 7100 and 7101. Default: this namespace.
  clients:
    - podSelector: {}
  # The peers that may read metrics.
  monitors:
    - namespaceSelector:
        matchLabels: { kubernetes.io/metadata.name: monitoring }

backup:
  # s3://BUCKET/PREFIX starts the continuous backup. The chart never creates one, so first set the values below, and run
  # `drachma backup URL --create` in the admin pod.
  url: ""
  # A Secret with the encryption key in backup.key.
  keySecret: ""
  # A Secret with variables such as AWS_ACCESS_KEY_ID, or a service account with a role for the bucket.
  credentialsSecret: ""
  serviceAccountName: ""
  # Further variables, such as AWS_ENDPOINT_URL.
  env: {}

restore:
  # The backup from which new nodes build their data, with the key and credentials above. While it is set, the nodes
  # ignore `clusterId`, and neither the backup nor webhooks run.
  url: ""

# A sender for each receiver. Add them after `drachma cluster init`. For example:
#   shop:
#     url: https://shop.example/hook
#     secret: shop-hook              # a Secret with the signing secret in hook.secret
#     args: [--ledger=EUR]           # options of `drachma changes webhook`
webhooks: {}

# These need the Prometheus Operator.
prometheus:
  # Scrapes the release's pods, and tells the alerts which of them should exist.
  monitor: false
  # The alerts cover all clusters that Prometheus scrapes, so enable them in only one release.
  rules: false
  # The labels by which your Prometheus selects both.
  labels: {}
