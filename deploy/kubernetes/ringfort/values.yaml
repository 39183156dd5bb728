# Number of pods, one node each: 1, or at least 3 (two nodes cannot tolerate a failure). Change it to scale.
# If unset, a new install gets 3 and an upgrade keeps the running count.
# replicas: 3

# Makes the API server reject a rollback or an outdated manifest that would remove nodes (Kubernetes 1.30 and newer).
# It is a ValidatingAdmissionPolicy, which needs cluster-wide permissions. Turn it on if you have them.
scaleDownGuard: false

image:
  repository: ringfort
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

auth:
  # Name of a Secret with the keys `password` (for the user `default`) and `cluster-secret` (shared by the nodes).
  # If empty, `helm install` creates one with random values, and upgrades keep it. `helm template` and Argo CD do not.
  existingSecret: ""

# Any other node setting by name, for example `maxmemory-policy: allkeys-lru`. See docs/settings.md.
# `admin-scope` is `cluster` in a new install, unless it is set here; an upgrade keeps the release's value.
settings: {}

# More environment variables, as in a container's spec. `settings` can refer to them as $(NAME).
extraEnv: []
# Secrets and ConfigMaps whose keys become environment variables, for example `- secretRef: {name: s3-credentials}`.
envFrom: []
# More volumes and their mounts, for example for the certificate of a private CA.
extraVolumes: []
extraVolumeMounts: []

serviceAccount:
  # With false, the pods use an existing account. The chart still allows it to read the StatefulSet.
  create: true
  # Empty: the name of the StatefulSet, or `default` with `create: false`.
  name: ""
  # For example `eks.amazonaws.com/role-arn`, `iam.gke.io/gcp-service-account` or `azure.workload.identity/client-id`.
  annotations: {}

# Per pod. `maxmemory` defaults to 60 % of the memory limit.
resources:
  requests:
    cpu: 500m
    memory: 2Gi
  limits:
    memory: 2Gi

persistence:
  # At least twice the data size.
  size: 10Gi
  # Empty: the cluster's default storage class.
  storageClass: ""

tls:
  # Secrets with the keys `tls.crt`, `tls.key` and `ca.crt`, as created by cert-manager.
  # `clients` enables TLS for clients on ports 6380, 7380 and 8380. `nodes` enables TLS between nodes.
  clients: ""
  nodes: ""
  # Whether clients must present a certificate: yes, no or optional.
  authClients: "no"

sentinel:
  # Answers Sentinel clients on port 26379, and with `tls.clients` also on 26380. See docs/sentinel.md.
  enabled: false

service:
  type: ClusterIP
  annotations: {}

drain:
  # Seconds that a pod has to drain its node on scale-down. A pod that is only restarting exits immediately,
  # unless its shards would lose their quorum because another pod is still being refilled.
  timeout: 1800

disruptionBudget:
  # Pods that can be evicted at the same time, for example by `kubectl drain`.
  maxUnavailable: 1

monitoring:
  # Needs the Prometheus operator.
  serviceMonitor: false
  interval: 15s
  # Labels that your Prometheus uses to select ServiceMonitors.
  labels: {}

# For example `azure.workload.identity/use: "true"`.
podLabels: {}
podAnnotations: {}
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
