image:
  repository: docker.io/kithnet/kith
  tag: ""
  pullPolicy: IfNotPresent
config: {}
maxUnavailable: 10%
resources:
  agent:
    requests: {cpu: 50m, memory: 64Mi}
  wireguard:
    requests: {cpu: 50m, memory: 32Mi}
