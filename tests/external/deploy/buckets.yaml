# Values for tiering and scheduled backups. They are apart from everything.yaml, whose pods are run without a bucket.
store:
  url: s3://records/duramen
  endpoint: http://s3.storage:8333
  existingSecret: store-keys
backup:
  schedule: "17 2 * * *"
  url: s3://backups/duramen
  region: eu-west-1
  virtualHosted: true
  caConfigMap: bucket-ca
  cloudRole: true
  serviceAccountName: backup
  keep: 14
tls: {enabled: true}
access: {enabled: true}
serviceMonitor: {enabled: true}
