# docs/kubernetes.md explains how to use this chart.

# "trial" runs a whole development network. "member" runs the nodes of one organisation.
mode: trial

# The image that the Dockerfile builds, in a registry that you control. In production, name it by its digest.
# There is no default, because a third party could publish an image under any default name.
image: ""
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# The number of observers behind the Service.
replicas: 2
# The number of observers that the validators accept. Changing it restarts the validators, one at a time.
maxReplicas: 10

# An existing Secret whose key "seed" has at least 32 random characters. The observers' node keys derive from it, and so
# do all keys of a trial. By default the chart creates one. Tools that use `helm template`, such as Argo CD, need this.
seedSecret: ""

trial:
  # The number of validators, from 1 to 100. It cannot be changed after the installation.
  validators: 4
  benchmark:
    # The Job runs once, and again whenever its arguments or the image change.
    enabled: true
    # Arguments of `mbi bench run`.
    args: [--rate, "100", --duration, "30"]

member:
  # An existing ConfigMap with genesis.json and all member files.
  networkConfigMap: ""
  # The organisation's validators. Add new ones at the end, because each position has its own pod and volume.
  #   - name: bank-1           # Its name in the member file.
  #     secret: bank-1         # An existing Secret with the files in its keys directory.
  #     annotations: {}        # Optional annotations of its Service, for example to give it a fixed address.
  #     nodePort: 30100        # Optional.
  validators: []
  # Only when the network is being founded: a time within the next 24 hours, such as "2027-01-01T18:00:00Z". Until then,
  # each validator may start once without a quarantine.
  foundingUntil: ""
  # Each validator gets one such Service, through which the other members connect to it.
  p2pService:
    type: LoadBalancer
    port: 26100
    loadBalancerSourceRanges: []

# How a node with an empty volume gets the chain. It prefers a snapshot from a ready node of this release.
restore:
  # A chain below this height is replayed from the genesis instead, so that the node has the complete history.
  minHeight: 100000
  # Another node that sends snapshots and its latest checkpoint to this cluster, such as "http://10.0.0.7:26101".
  url: ""
  # The latest EPOCH:HASH from `mbi audit checkpoints`. A snapshot from `url` needs it once the validator set has
  # changed. A node that fetches the whole chain stores it; see "Empty and lost volumes" in docs/kubernetes.md.
  checkpoint: ""

# The address ranges of the cluster's pods. They may download snapshots, and in a trial they have no rate limits.
podNetworks: [10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16, 100.64.0.0/10]

# The Service in front of the observers, which serves the API and the explorer.
service:
  type: ClusterIP
  annotations: {}

networkPolicy:
  # Only the pods of this release may use the validators' HTTP port.
  enabled: true
  # Further clients of that port, such as Prometheus, as entries of a NetworkPolicy's `from`.
  validatorClients: []

validator:
  # Sections of config.toml, such as {storage: {retention_s: 604800}}. See docs/operating/configuration.md.
  config: {}
  # These requests suit a trial. In production, request 2 CPUs and as much memory as the limit. The state cache takes a
  # quarter of the limit, up to 900 MiB. docs/operating/planning.md shows how memory and disk use grow.
  resources:
    requests: {cpu: 100m, memory: 256Mi}
    limits: {memory: 2Gi}
  # Kubernetes does not allow these settings to change later. Enlarge the existing claims instead.
  storage: {size: 10Gi, className: "", accessMode: ReadWriteOnce}
  # The longest time for which a validator delays its own stop while the network cannot finalize without it.
  stopTimeoutSeconds: 600
  # The time for which a restarted pod must be ready before an upgrade continues with the next one. Kubernetes
  # before 1.34 ignores it for these pods, and continues as soon as the pod is ready.
  minReadySeconds: 15
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  # By default, the pods prefer to run on different machines.
  affinity: {}

# The settings have the same meaning as for the validators.
observer:
  config: {}
  resources:
    requests: {cpu: 100m, memory: 256Mi}
    limits: {memory: 2Gi}
  storage: {size: 10Gi, className: "", accessMode: ReadWriteOnce}
  minReadySeconds: 5
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
