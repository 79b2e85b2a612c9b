# A released chart names its image here. Otherwise build deploy/Containerfile, and push it to your registry.
image: ""
imagePullSecrets: []

# Number of members. Change it with `helm upgrade`, and not with `kubectl scale`. 0 only stops them.
replicas: 3
# The consensus protocol, which cannot change later.
protocol: raft
# Secret whose key `user` is NAME:PASSWORD of an administrator. After `auth enable`, the chart needs it to
# scale, and to replace a lost volume.
existingAdminSecret: ""

tls:
  # Encrypts the connections of clients, and requires their certificates. Without it, members serve other pods
  # only after `auth enable`.
  enabled: true
  # Secret with tls.crt, tls.key and ca.crt. By default, the first installation creates certificates.
  existingSecret: ""
  # Validity of the created certificates.
  days: 3650
# Secret with the key peer.secret, which protects the connections between members. By default, the first
# installation creates one.
existingPeerSecret: ""
clusterDomain: cluster.local

# ZooKeeper's API on port 2181, with TLS if that is enabled.
zookeeper: { enabled: false }
# Consul's HTTP API on port 8500, with TLS if that is enabled, and its DNS on port 8600, which has none.
consul: { enabled: false }
# `synod agent` on ports 8500 and 8600 of each node's address, without TLS. It needs `consul.enabled`.
agent:
  enabled: false
  # Without this, the agents refuse all pods until the cluster's authentication is enabled. With it, everybody
  # who can reach a node may read and change Consul's data until then.
  allowUnauthenticated: false
  # Networks to which health checks may connect, such as that of the pods.
  checkNetworks: []
  # Secret whose key `user` is NAME:PASSWORD of a user who may write the nodes, and read the catalog.
  existingUserSecret: ""
  # Secret with tls.crt, tls.key and ca.crt of a client. By default, the one that the chart has created.
  existingTlsSecret: ""
  resources:
    requests: { cpu: 10m, memory: 64Mi }
  nodeSelector: {}
  tolerations: []

storage: { size: 10Gi, className: "" }
# Scheduled backups, on a second volume of each member. Kubernetes cannot add that volume later.
# `recipients` are public keys from `age-keygen`, to which these and `synod snapshot save` in a pod encrypt.
backups: { enabled: false, interval: 1h, keep: 24, recipients: [], size: 50Gi, className: "" }

resources:
  requests: { cpu: 250m, memory: 1Gi }
# `required` gives each member a node of its own. With `preferred`, the loss of one node can stop the cluster.
antiAffinity: required
nodeSelector: {}
tolerations: []
priorityClassName: ""

monitoring:
  # A PodMonitor and alert rules. They need the Prometheus operator.
  operator: false
  # Labels by which the operator selects both.
  labels: {}
  # A ConfigMap with the label grafana_dashboard.
  dashboard: false

# Additional variables of `synod serve`, such as SYNOD_AUTO_COMPACTION_RETENTION: 1h
env: {}
