# docs/kubernetes.md explains the chart.

# For a chart that has this one as a dependency. With false, nothing is rendered.
enabled: true
# The name of the StatefulSet and of the Service. By default it is RELEASE, and in a dependency RELEASE-coord.
# The claims have this name too, so never change it.
fullnameOverride: ""

# Your build of configs/Containerfile, with its tag. This is the only value that you must set.
image: ""
imagePullSecrets: []

# The number of members: 1, 3, 5 or 7. Change it only here, and not with `kubectl scale`.
size: 3

# Each team gets a user, and the Secret RELEASE-TEAM with its profile. For example:
#
#   shop:
#     secretNamespace: shop   # the Kubernetes namespace of its programs; by default that of the release
#     namespace: shop/        # the prefix of its keys
#     quota: 100Mi
#
# A team also takes prefix, readPrefix, roles, quotaKeys, requests, writeBytes, leases, watches, connections and
# keepOldPassword. They mean the same as for `coord apply`. With `enabled: false`, a team loses its access.
teams: {}

# A Secret with your own CA in tls.crt and tls.key. Without it, the chart creates the Secret RELEASE-ca.
caSecret: ""
# Further names by which clients call the cluster, such as that of a load balancer.
hostNames: []

bucket:
  # With a URL such as s3://BUCKET/coord/, a CronJob saves a backup there each day.
  url: ""
  # A Secret with the cloud's variables, such as AWS_ACCESS_KEY_ID, or your account that the cloud gives access.
  secret: ""
  serviceAccount: ""
  keep: 7
  schedule: "0 3 * * *"
  # The longest time between two runs of the schedule, so that an alert fires when a backup is overdue.
  # Empty means 24h if the schedule runs each day, N days for the days */N, and 7d for weekdays. Others need this value.
  expectEvery: ""

# POD/FILE: a backup in /backups of that pod. It is restored when all members are empty, and only once.
restore: ""
# As --long-revisions of `coord snapshot restore`.
restoreLongRevisions: false

# Settings of `coord serve`, under the names of its flags.
settings:
  auto-compaction-retention: 24h
  auto-compaction-before-quota: true
  # The queues and jobs below these prefixes get metrics of their own, and the alerts name them.
  # metrics-prefixes: shop/,billing/

# Kubernetes does not let these change after the installation. An empty class is the default one.
storage:
  data: {size: 10Gi, class: ""}
  # Seven daily backups of a full store, and the one that is being written.
  backups: {size: 20Gi, class: ""}

# A limit on CPU would pause the leader. docs/operations.md says how much memory your keys need.
resources:
  requests: {cpu: 500m, memory: 1Gi}
# The same for the Jobs, also those of the value bucket. A quota on limits.cpu refuses a pod without that limit.
jobResources:
  requests: {cpu: 100m, memory: 128Mi}
  limits: {cpu: 500m, memory: 512Mi}

# The user and the group of all pods. Set auto where the platform chooses them, as OpenShift does.
runAsUser: 10001
nodeSelector: {}
tolerations: []
priorityClassName: ""

# For the pods of the members.
podLabels: {}
podAnnotations: {}
# For the Jobs and their pods. These pods refuse the sidecars of Istio, Linkerd, Kuma and Consul, unless you override that.
jobLabels: {}
jobAnnotations: {}

networkPolicy:
  enabled: true
  # Who may reach the port for clients, and that for metrics, as in a NetworkPolicy's `from`. Empty means everybody.
  clients: []
  metrics: []

monitoring:
  # A PodMonitor and a PrometheusRule with coord's alerts. auto makes them if the Prometheus Operator is installed.
  enabled: auto
  # The labels by which your Prometheus selects them.
  labels: {}

# How long each Job waits for the cluster. Keep it below Helm's --timeout, which is five minutes by default.
jobTimeoutSeconds: 240
