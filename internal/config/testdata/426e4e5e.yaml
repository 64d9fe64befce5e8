logLevel: info
underlay:
  family: auto
  interface: auto
  cidrs: []
  reaches: auto
  mtu: auto
wireguard:
  port: 51820
  implementation: auto
  rotation: 168h
  presharedKeys: true
gossip:
  port: 7950
probe:
  port: 7947
announce:
  port: 7948
health:
  port: 7949
metrics:
  address: off
  pprof: false
policy:
  maxElements: 65536
  nameServers: []
  offload: true
  conntrackMarkMask: "0xfe000000"
  directDigests: auto
  reopenManagementAfter: 10m
  tenantAudit: true
connections:
  newPerSecond: off
  resetAfter: 30s
flows:
  record: all
  events: true
  export: off
  exportFirewall: false
  memoryMiB: 16
  history: false
podCIDRs: []
holdSigningKeys: true
masquerade: true
nonMasqueradeCIDRs: []
encryptPodsToNodes: true
encryptNodes: false
bootProtection: true
honorForwardRules: true
nodeTraffic:
  exemptPorts: [22, 2379, 2380, 6443, 9345]
  cidrs: []
  virtualIPs: []
migration:
  interfaces: []
  nodes: []
cni:
  binDir: /opt/cni/bin
  confDir: /etc/cni/net.d
stateDir: /var/lib/kith
runDir: /run/kith
