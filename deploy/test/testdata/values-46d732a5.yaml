createNamespace: false
namespaceOverride: ""
image:
  repository: ghcr.io/kithnet/kith
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []
config: {}
mirrorPodNamespaces: []
flowSchema: true
clusterNetworkPolicies:
  install: true
monitoring:
  podMonitor: false
  rules: false
  dashboard: false
  labels: {}
maxUnavailable: 10%
userspaceWireGuard:
  privileged: false
  standby: true
resources:
  agent:
    requests: {cpu: 50m, memory: 128Mi}
    limits: {memory: 2Gi}
  wireguard:
    requests: {cpu: 50m, memory: 32Mi}
    limits: {memory: 512Mi}
