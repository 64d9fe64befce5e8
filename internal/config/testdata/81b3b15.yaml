logLevel: info
underlay:
  family: auto
  interface: auto
  mtu: auto
wireguard:
  port: 51820
  implementation: auto
  rotation: 168h
  presharedKeys: true
gossip:
  port: 7946
probe:
  port: 7947
announce:
  port: 7948
health:
  port: 7949
masquerade: true
nonMasqueradeCIDRs: []
cni:
  binDir: /opt/cni/bin
  confDir: /etc/cni/net.d
stateDir: /var/lib/kith
runDir: /run/kith
