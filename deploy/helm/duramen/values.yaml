# docs/operate/kubernetes.md explains these values.

# No image is published: build deploy/container/Containerfile, and push it to your registry.
image:
  repository: duramen
  tag: latest
  pullPolicy: IfNotPresent
  pullSecrets: [] # names of secrets

# Runs without TLS, so that every pod that reaches the nodes has full access. Ignored with tls.enabled.
insecure: false

# Change it with `helm upgrade`, never with `kubectl scale`: nodes must leave before their pods end.
replicas: 3
# Whether pods with empty volumes may start a new cluster. Turn it off for a restore.
bootstrap: true
# Before each upgrade and rollback, a job lets the nodes beyond `replicas` leave.
leaveBeforeScaleIn: true
# Before each upgrade, a job waits until the cluster is healthy: Kubernetes would stop a pod while another is down.
healthyBeforeUpgrade: true
# How long a rolling restart pauses after a node has caught up.
minReadySeconds: 10
# Must be at least twice the setting shutdown.grace (10 s), plus 10.
terminationGracePeriodSeconds: 30
clusterDomain: cluster.local
# Each node advertises a service of its own, so that clients need not wait for DNS caches after a restart.
# Certificates that you create yourself must have the name POD.NAMESPACE.svc.CLUSTER-DOMAIN.
podServices: true

# An upgrade cannot change these: see "Grow the volumes" in docs/operate/kubernetes.md.
storage:
  size: 10Gi
  className: "" # empty: the cluster's default

# Settings of config/node.toml, as in `log: {retention_age: 7d}`. The chart sets names, addresses and files.
settings: {}

gossip:
  # A secret whose entry `key` is the gossip key. Empty: the chart creates one.
  existingSecret: ""

zones:
  # DoNotSchedule leaves a pod pending rather than spread the pods unevenly.
  whenUnsatisfiable: ScheduleAnyway

tls:
  # Uses the secrets NAME-0-tls, NAME-1-tls, … and NAME-admin-tls. A ServiceMonitor also needs NAME-metrics-tls, and
  # backups need NAME-backup-tls.
  enabled: false
  # The cert-manager issuer that fills them, as in `{name: my-ca, kind: ClusterIssuer}`. Empty: you create them.
  issuerRef: {}
  # A config map whose entry `ca.crt` has the trusted CAs. Empty: each secret's own `ca.crt`, which cert-manager cannot
  # fill with an old and a new CA together.
  caConfigMap: ""
  # Hides the other nodes' keys from each node's container, with a sidecar.
  ownKeyOnly: true

# With TLS, set one of these two.
access:
  # Lines for `duramen acl load`, which replace all ACLs at each upgrade. Turns access control on.
  policy: []
  # true turns access control on, and leaves the ACLs to you. With false, every client with a certificate has full access.
  enabled: null

# An OpenID Connect provider whose tokens the nodes accept.
# For clients without a certificate, also turn access control on, and set settings.tls.client_certificates to "optional".
oidc:
  issuer: "" # its URL, as in https://login.example.net/realms/company; empty: none
  # A config map whose entry `ca.crt` has the CAs for the provider's certificate. The image has none.
  caConfigMap: ""
  nameClaim: [] # the path of the claim that names the user, as in [preferred_username]; empty: sub

# One service for each pod, for clients outside of Kubernetes. Needs TLS.
external:
  enabled: false
  domain: "" # POD.DOMAIN must resolve to the address of the pod's service
  # With another port, such as 9094, Kafka's clients outside get a listener of their own, and those inside keep the
  # names inside Kubernetes. With 9092 all of them are sent to POD.DOMAIN.
  kafkaPort: 9092
  annotations: {}
  sourceRanges: []

# The bucket to which tiered topics move their old records.
store:
  url: "" # s3://BUCKET/PREFIX; empty: no tiering
  endpoint: "" # empty: Amazon's
  region: ""
  virtualHosted: false
  # A secret with the entries AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  existingSecret: ""
  # A config map whose entry `ca.crt` has the server's CAs. The image has none, so only http:// works without it.
  caConfigMap: ""
  # Instead of keys, uses the cloud's role of the service account or of the machine.
  cloudRole: false
  serviceAccountName: ""

backup:
  schedule: "" # in UTC, as in "17 2 * * *"; empty: no backups
  # Either a bucket, as s3://BUCKET/PREFIX, or the name of a persistent volume claim.
  url: ""
  existingClaim: ""
  # Connects as the client `backup`, with the secret NAME-backup-tls. Under access control, that client cannot change
  # users or ACLs. With false, the job connects as `admin`. null: true if there are TLS and a schedule.
  ownCertificate: null
  keep: 7 # older backups are deleted after each successful run
  deadlineHours: 12 # a longer run is ended
  alertAfterHours: 26 # the age of the last backup that raises an alert
  resources:
    requests: {cpu: 250m, memory: 256Mi}
  # As in `store`, and independent of it.
  endpoint: ""
  region: ""
  virtualHosted: false
  existingSecret: ""
  caConfigMap: ""
  cloudRole: false
  serviceAccountName: ""

serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}

resources:
  requests: {cpu: 250m, memory: 256Mi}
podAnnotations: {}
nodeSelector: {}
tolerations: []
affinity: {}
# Let several pods run on one machine, whose loss can then lose records. For Kubernetes on a single machine.
sharedMachines: false
