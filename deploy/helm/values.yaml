# The image that you have built and pushed, with its tag. Required.
image: ""
imagePullSecrets: []

# Number of nodes. Before you lower it, remove the last nodes from the cluster: deploy/README.md.
nodes: 3
# How many of them form the cluster. The others join it. Can't be changed later. Prefer 3: if a single one loses its volume, it begins a
# new, empty cluster.
bootstrapNodes: 3

# An existing secret with the keys `password` and `cluster.secret`. Default: the name of the release. All of its keys are files in
# /run/secrets/quorate, so it can also hold certificates or an ACL file.
secret: ""

# Keys of the config file, named as in docs/containers.md. For example:
#   maxmemory: 1gb
#   maxmemory_policy: allkeys-s3fifo
settings: {}

# Without a CPU limit, a node starts a thread for each core of its host. `threads` in `settings` overrides that.
resources:
  requests:
    cpu: "1"
    memory: 2Gi
  limits:
    memory: 2Gi

storage:
  size: 10Gi
  # Default: the cluster's default class.
  className: ""

podAnnotations: {}
nodeSelector: {}
tolerations: []

# Lets an upgrade begin although a node is not ready. The cluster may then lose its quorum for a while.
upgradeUnready: false
