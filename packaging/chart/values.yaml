# Number of members: 1, 3 or 5. Before you lower it by one, remove the last member with kvctl member remove.
replicas: 3

image:
  repository: localhost/kvd/etcd
  # Default: that of this release.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

storage:
  # A member needs eight times the size of its data, and 512 MiB.
  size: 8Gi
  # Default: that of the cluster.
  className: ""

resources:
  requests: {cpu: 50m, memory: 128Mi}

# Time after which a member with an empty volume replaces its old self.
autoReplace: 30s

# Any options of kvd, such as `quota-backend-bytes: 4GiB` or `history-exclude: [/secrets/, /tokens/]`.
options: {}
# A Secret whose keys become variables, such as AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY or KVD_NOTIFY.
envSecret: ""

tls:
  # A Secret with the CA in tls.crt and tls.key. Default: the chart makes one, and a certificate for clients.
  # Tools that only render the chart, such as Argo CD, need this: they would make a new CA each time.
  # Members take a renewed certificate while they run, but the key must stay the same.
  caSecret: ""
  # Names and addresses in the members' certificates, besides those of the pod and the Service.
  hosts: []

backup:
  # s3://BUCKET/PREFIX, or /mnt/backups with `claim`. `options` has the schedule and the endpoint of S3.
  to: ""
  # A claim that all members can mount (ReadWriteMany), for /mnt/backups.
  claim: ""
  # If true, a cluster whose volumes are all empty begins with the newest backup in `to`.
  restore: false

serviceMonitor:
  # Needs the Prometheus operator.
  enabled: false
  labels: {}

clusterDomain: cluster.local
nodeSelector: {}
tolerations: []
# Default: members prefer different nodes.
affinity: {}
