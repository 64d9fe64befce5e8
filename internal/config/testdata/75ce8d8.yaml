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
connections:
  newPerSecond: off
flows:
  record: all
  memoryMiB: 16
podCIDRs: []
holdSigningKeys: true
masquerade: true
nonMasqueradeCIDRs: []
cni:
  binDir: /opt/cni/bin
  confDir: /etc/cni/net.d
stateDir: /var/lib/kith
runDir: /run/kith
