# Three nodes survive the loss of one with majority quorums.
replicas: 3

# How many nodes hold each key: all, or a number (docs/scaling.md). It applies to a new cluster. For one that exists,
# run `lally layout copies` first. With a number, reduce the replicas only with `helm upgrade`.
copies: all

# A label that both a pod and its machine have, such as topology.kubernetes.io/zone. Its value is the zone of the node.
zoneLabel: ""

# Environment variables for the job that empties pods before they go, such as LALLY_TOKEN and LALLY_CA.
scaleDownEnv: []

image:
  repository: lally
  # The chart's appVersion if it is empty.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Settings of the nodes by their keys in lally.yml; a list is a text with commas. The chart itself sets
# bind, data_dir, advertise_addr, seed_node, copies and the ports.
config:
  read_quorum: majority
  write_quorum: majority
  # Gives load balancers time to stop sending requests to a pod that ends.
  shutdown_delay: 3s
  # The network of the pods is trusted. Otherwise, set up tokens and certificates instead: docs/security.md.
  insecure: true

# More environment variables, such as secrets: entries as in a container's env.
env: []

# More volumes, such as certificates: entries as in a pod and in a container.
volumes: []
volumeMounts: []

# The data may take 60 % of the memory limit, unless config.max_memory says otherwise: docs/configuration.md, "Memory".
resources:
  requests:
    cpu: 250m
    memory: 1Gi
  limits:
    memory: 1Gi

storage:
  # The log, its next compaction, and logs that were set aside: several times the data.
  size: 8Gi
  # The cluster's default if it is empty.
  className: ""

service:
  type: ClusterIP
  port: 3000

podAnnotations: {}
nodeSelector: {}
tolerations: []
