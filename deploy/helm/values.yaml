# A released chart names its image here. Otherwise build deploy/Containerfile, and push it to your registry.
image: ""
imagePullSecrets: []

# Number of members in each group. Change it with `helm upgrade`, and not with `kubectl scale`.
replicas: 3
# The consensus protocol, which cannot change later.
protocol: raft
# Number of groups. Run `synod group remove` before you lower it.
groups: 1
# Required with several groups: the most that a node's clock differs from true time, such as 5ms.
clockErrorMax: ""
# Secret whose key `user` is NAME:PASSWORD of an administrator. After `auth enable`, the chart needs it to
# scale, to replace a lost volume, and to add groups.
existingAdminSecret: ""
# Secret with the key group.secret, without which nobody can add the groups. By default, one is created.
existingGroupSecret: ""

tls:
  # Encrypts the connections of clients, and requires their certificates.
  enabled: true
  # Secret with tls.crt, tls.key and ca.crt. By default, the first installation creates certificates.
  existingSecret: ""
  # Validity of the created certificates.
  days: 3650
# Secret with the key peer.secret, which protects the connections between members. By default, the first
# installation creates one.
existingPeerSecret: ""
clusterDomain: cluster.local

storage: { size: 10Gi, className: "" }
# Scheduled backups, on a second volume of each member. Kubernetes cannot add that volume later.
backups: { enabled: false, interval: 1h, keep: 24, size: 50Gi, className: "" }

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
