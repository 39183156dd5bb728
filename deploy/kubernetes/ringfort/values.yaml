# Pods, each a node of the cluster. 1, or 3 and more: with two nodes, none may fail.
replicas: 3

image:
  repository: ringfort
  # The version of the chart's program by default.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

auth:
  # Name of a Secret with the keys `password` (of the user `default`) and `cluster-secret` (among the nodes). Empty: the chart makes one, with
  # passwords by chance.
  existingSecret: ""

# Any other setting of a node by its name, for example `maxmemory-policy: allkeys-lru`. See docs/settings.md.
# `admin-scope` is `cluster` in a new install, unless it is set here; an upgrade keeps what the release has.
settings: {}

# Of each pod. `maxmemory` follows from the memory limit: 60 % of it, unless it is set.
resources:
  requests:
    cpu: 500m
    memory: 2Gi
  limits:
    memory: 2Gi

persistence:
  # Twice the data, at least.
  size: 10Gi
  # Empty: the default of your Kubernetes cluster.
  storageClass: ""

tls:
  # Secrets with the keys `tls.crt`, `tls.key` and `ca.crt`, as cert-manager makes them. `clients` opens the ports 6380, 7380 and 8380 for them,
  # `nodes` has the nodes speak TLS with each other.
  clients: ""
  nodes: ""
  # Whether clients must show a certificate too: yes, no or optional.
  authClients: "no"

service:
  type: ClusterIP
  annotations: {}

drain:
  # Seconds that a pod has to give everything away when the StatefulSet shrinks. One that comes back ends at once.
  timeout: 1800

disruptionBudget:
  # Pods that may be taken away at a time, by a drained machine for example.
  maxUnavailable: 1

monitoring:
  # Needs the Prometheus operator.
  serviceMonitor: false
  interval: 15s
  # Those by which your Prometheus finds its monitors.
  labels: {}

podAnnotations: {}
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
