# The image that you have built and pushed, with its tag. Required.
image: ""
imagePullSecrets: []

# Number of nodes. Before you lower it, remove the last nodes from the cluster: deploy/README.md. While it is unchanged, upgrades keep
# the number that `kubectl scale` has set.
nodes: 3
# How many of them form the cluster, which begins when all of these run. The others join it. Can't be changed later. Prefer 3: a single one
# needs a restart with `settings.existing: true` before others can join.
bootstrapNodes: 3

# Nodes announce themselves as POD.RELEASE-nodes.NAMESPACE.svc.DOMAIN, or with "none" as POD.RELEASE-nodes. Default: cluster.local for a
# new release, while an upgrade keeps the names that the nodes have.
clusterDomain: ""

# An existing secret with the keys `password` and `cluster.secret`. Default: the name of the release. All of its keys are files in
# /run/secrets/quorate, so it can also hold certificates or an ACL file.
secret: ""

# Keys of the config file, named as in docs/containers.md. For example:
#   maxmemory: 1gb
#   maxmemory_policy: allkeys-s3fifo
# A new cluster chooses its number of shards unless `shards` is set here. An existing one keeps its number: docs/shards.md.
settings: {}

# Without a CPU limit, a node starts a thread for each core of its host. `threads` in `settings` overrides that.
resources:
  requests:
    cpu: "1"
    memory: 2Gi
  limits:
    memory: 2Gi

storage:
  # If you raise it later, the upgrade prints the commands that enlarge the volumes.
  size: 10Gi
  # Default: the cluster's default class.
  className: ""
  # Gives each pod a volume of this size and the same class for /tmp, where `quorate backup -` and `restore -` keep a whole backup.
  # Default: /tmp is on the machine's own disk.
  temporarySize: ""

podAnnotations: {}
nodeSelector: {}
tolerations: []

# Each of these overrides a check for one upgrade. Its value is that upgrade's revision, which the refusal names.
# Begins although a node is not ready. The cluster may then lose its quorum for a while.
upgradeUnready: 0
# Deletes pods that haven't reported their removal.
forceScaleIn: 0
# Applies `nodes` although `kubectl scale` has set another number. Helm 4 also needs --force-conflicts.
forceNodes: 0

# A CronJob takes backups if `url` or `claim` is set.
backup:
  # s3://BUCKET/PREFIX
  url: ""
  # Or an existing volume claim. The backups are in its folder `quorate`.
  claim: ""
  # An existing secret whose keys become variables, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  secret: ""
  # Further variables, such as AWS_REGION, or QUORATE_USER and QUORATE_PASSWORD_FILE for another user than `default`.
  env: {}
  # For a web identity instead of keys. With `annotations`, such as eks.amazonaws.com/role-arn, the chart creates the account, by default as
  # RELEASE-backup. With only a `name`, it must exist.
  serviceAccount: {}
  # The CAs that the bucket's server is checked against: an existing `secret` or `configMap`, and its `key`, by default ca.crt.
  caBundle: {}
  resources: {}
  # Also for the pods of `restore` and `recover`.
  podAnnotations: {}
  # schedule: "0 3 * * *"
  # timeZone: Etc/UTC
  # keep: 7
  # deadlineSeconds: 21600
  # With TLS, the nodes' certificate must cover this name.
  # address: RELEASE:6379
  # Paths of a client certificate and its key in /run/secrets/quorate. Default, if the nodes require one: their own.
  # certificate: ""
  # key: ""

# Jobs that run in one upgrade, whose revision is their key. Leave the revision out, and the upgrade tells you what to do: deploy/README.md.
restore: {}
#  7:
#    # `newest`, or the name of a backup's folder or archive. Required.
#    from: newest
#    # Options of `quorate restore`: replace, merge, skip, users, no-users, no-settings, no-rewind.
#    options: []
#    # Default: those of `backup`, whose other values also apply.
#    url: s3://BUCKET/PREFIX
#    claim: backups
#    secret: backup-keys
recover: {}
#  7:
#    # The numbers of the pods whose volumes are left.
#    survivors: [1]
#    # The ids of all other nodes.
#    lost: [2, 3]

# Relays from PostgreSQL (docs/postgres.md): one entry for each database. Its key is the relay's --name. Only `secret` is required.
relays: {}
#  shop:
#    # An existing secret, and its key that has the URL with the password.
#    secret: shop-postgres
#    secretKey: url
#    # An existing secret whose keys are files in /run/secrets/postgres, such as PostgreSQL's CA and a client certificate.
#    files: ""
#    # Whether each new pod runs `quorate relay install` first, and the roles that this lets emit commands.
#    install: false
#    allow: []
#    replicas: 2
#    # Further variables, such as PGSSLROOTCERT, or QUORATE_USER and QUORATE_PASSWORD_FILE for another user than `default`.
#    env: {}
#    resources: {}
#    podAnnotations: {}
#    # How it reaches the nodes, as under `backup`.
#    address: RELEASE:6379
#    certificate: ""
#    key: ""
