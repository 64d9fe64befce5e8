# Kith agent configuration. Every key is listed with its default. To change one, remove the # before it and before its section.
# An unknown key or invalid value stops the agent with an error that names the line. Agents read this file only at startup:
# kubectl -n kith-system rollout restart daemonset/kith

# Log level: `debug`, `info`, `warn` or `error`.
#logLevel: info

# The node network that carries the encrypted packets. Each node uses its InternalIP, unless `interface`, `cidrs` or `reaches`
# selects another address. The address must match all keys that are set. If none matches, the agent reports the problem and
# waits, and the node's existing tunnels keep working.
#underlay:
  # IP family of the encrypted packets: `auto` (that of the node's first InternalIP), `ipv4` or `ipv6`.
  #family: auto
  # Interface that has the address: `auto`, a name, or a regular expression that matches the whole name, such as `eth1|ens.*`.
  #interface: auto
  # Use an address in one of these CIDRs, such as `[10.50.0.0/16]`.
  #cidrs: []
  # Use the source address of the route to this destination: `auto`, `api-server`, or an IP address such as a gateway's.
  #reaches: auto
  # MTU of the node network: `auto` (the interface's MTU), or 1280 to 65535. The pod MTU is 60 bytes less, or 80 over IPv6.
  #mtu: auto

# The encrypted tunnels between nodes.
#wireguard:
  # UDP port of the first WireGuard device. The second device uses the next port. Both must be open between all nodes.
  #port: 51820
  # WireGuard implementation: `auto` (the kernel's if available, otherwise wireguard-go), `kernel` or `userspace`.
  #implementation: auto
  # Key rotation interval: at least `10m`, or `off` to rotate only with `kith mesh rotate`. Pods lose no packets.
  #rotation: 168h
  # Negotiate a post-quantum preshared key (ML-KEM-768) for each pair of nodes.
  #presharedKeys: true

# The membership protocol by which agents detect unresponsive nodes.
#gossip:
  # TCP and UDP port. It must be open between all nodes.
  #port: 7950

# Agents probe each other through the tunnel to check connectivity and discover the path MTU.
#probe:
  # UDP port inside the tunnel. It does not need to be open on the node network.
  #port: 7947

# Agents announce a new pod's IP to each other before it appears in the API.
#announce:
  # UDP port inside the tunnel. It does not need to be open on the node network.
  #port: 7948

# The endpoint for the kubelet's readiness and liveness probes.
#health:
  # TCP port on the loopback address. Without Helm, also change the port of the DaemonSet's probes.
  #port: 7949

# Prometheus metrics (docs/metrics.md). Processes on the node can always read them at `health.port`.
#metrics:
  # Additional listen address: `off`, or an IP and port such as `0.0.0.0:7951`. There is no authentication, so pods can also
  # read the metrics unless a policy denies it.
  #address: off
  # Serve the agent's Go pprof profiles at `health.port`.
  #pprof: false

# Policy enforcement.
#policy:
  # Maximum size of one policy in elements, 8192 to 1048576. A rule that exceeds it fails closed (docs/reference/limits.md).
  #maxElements: 65536
  # Additional DNS servers whose responses are trusted for `domainNames` rules. Kith always trusts the cluster DNS (Services in
  # kube-system labeled `k8s-app=kube-dns`, and their endpoints), the node's DNS servers and 169.254.0.0/16. Pods with a custom
  # `dnsConfig` may need this: names resolved by other servers stay blocked, which the agent logs.
  #nameServers: []
  # Let established connections skip policy evaluation until the node's rules change. A change still applies to their next
  # packet. Kith records the verdict in the conntrack mark.
  #offload: true
  # Bits of the conntrack mark that `offload` uses: at least 4 adjacent bits outside 0x0100e000. Other software on the node must
  # not use them. With fewer bits, the agent has to clear old marks more often.
  #conntrackMarkMask: "0xfe000000"
  # Each agent reports a digest of the ClusterNetworkPolicies that it enforces. `true` sends it through the tunnel, so that a
  # policy change updates no Node. `false` writes it to the Node annotation `kith.network/cluster-policies`. `auto` uses the tunnel
  # above 50 nodes.
  #directDigests: auto
  # A node whose agent has not reached the API server for this long opens the management ports that a NodeFirewall restricts.
  # From `30s` to `24h`.
  #reopenManagementAfter: 10m
  # Honor audit mode and enforcement periods on NetworkPolicies and Namespaces. With `false`, every NetworkPolicy is always
  # enforced, and `kith policy apply` refuses NetworkPolicies (docs/policy/safeguards.md).
  #tenantAudit: true

# How the pods' connections start and end. Regardless of these settings, the pods with the most conntrack entries are
# limited when the node's table is 80% full.
#connections:
  # Maximum rate and burst of new connections per pod: `off`, or 10 to 1000000 per second. Excess packets are dropped, so
  # clients wait and retry.
  #newPerSecond: off
  # Reset both ends of an open TCP connection once policies have denied it for this long: `1s` to `1h`, or `off`. With `off`, such
  # connections and those of deleted pods are dropped silently (docs/concepts/connection-resets.md).
  #resetAfter: 30s

# Flow records for `kith flows`.
#flows:
  # What to record: `all` (new connections and denied packets) or `denied`.
  #record: all
  # Create a rate-limited `PolicyDenied` Event on a pod whose connection was denied (docs/reference/events.md).
  #events: true
  # Write records as JSON lines for a log collector: `off`, `denied` or `all`. They appear in the log of an additional container,
  # `flows`. Without Helm or `kith install`, also patch the DaemonSet with flow-export.yaml (docs/operations/flows.md).
  #export: off
  # Also export the node firewall's records. On a public address, port scans add up to about ten lines per second.
  #exportFirewall: false
  # Memory for each agent's records in MiB: 8 to 1024, or `off` to disable recording. The oldest records are dropped first.
  #memoryMiB: 16
  # Keep 30 days of each namespace's distinct connections in a TrafficHistory object, which the role `view` can read. This
  # overrides `record: denied` and `memoryMiB: off`.
  #history: false

# CIDRs that contain the pod CIDRs of all nodes. A Node's pod CIDR outside them is rejected. If empty, kubeadm's `podSubnet` is
# used when available. Pod CIDRs that overlap node, Service or link-local addresses are always rejected.
# Kith drops packets for the part that no Node has, unless the node has a specific route to it.
#podCIDRs: []

# Pin each node's signing key for the lifetime of its Node object. A new key then requires `kith mesh accept NODE`. Set this to
# `false` if nodes lose `stateDir` but keep their Node, for example when upgrades reimage them. Anyone who can write a Node's
# annotations can then act as that node.
#holdSigningKeys: true

# Masquerade (SNAT) pod traffic that leaves the cluster to the node's IP. Set this to `false` if your network routes pod IPs.
#masquerade: true
# External destinations that are not masqueraded and see pod IPs. These CIDRs may include nodes: traffic to another node's IP
# is always masqueraded, because nodes accept pod source IPs only from the tunnel.
#nonMasqueradeCIDRs: []

# Encrypt the connections of pods to the IPs of other nodes: hostNetwork pods, hostPorts and NodePorts. Set this to `false` only
# if the nodes cannot accept that traffic on Kith's interfaces (docs/concepts/encryption.md).
#encryptPodsToNodes: true

# Also encrypt the nodes' own connections to each other, including those of hostNetwork pods. This implies `encryptPodsToNodes`.
# Traffic between sites is encrypted regardless (docs/concepts/node-encryption.md).
#encryptNodes: false

# Save the node firewall and a guard against unencrypted traffic, and load them at the next boot. Kith installs a systemd unit for
# that where it can (docs/operations/boot-protection.md).
#bootProtection: true

# Apply the DROP and REJECT rules of iptables' FORWARD chain to pod traffic. If this is `false` and the chain drops by default, as
# with Docker and ufw, Kith accepts pod traffic before those rules (docs/operations/firewalls.md).
#honorForwardRules: true

# Traffic to node IPs that uses the tunnel.
#nodeTraffic:
  # Up to 32 TCP ports that stay outside the tunnel, so that a node can always rejoin. They must carry their own encryption. The
  # API server's port is always exempt, and so are the kubelet's and the gossip port within a site.
  #exemptPorts: [22, 2379, 2380, 6443, 9345]
  # CIDRs that contain the IPs of all nodes. Other addresses that a Node reports are not routed to it. If empty, any address is
  # accepted, with limits for the local gateways and DNS servers.
  #cidrs: []
  # CIDRs of addresses that nodes have but do not report, such as a keepalived IP. All traffic from them is unencrypted and keeps
  # its source. Replies to unencrypted requests do not need this.
  #virtualIPs: []

# Coexistence with the previous CNI plugin during a migration (docs/install/migration.md).
#migration:
  # Interfaces that carry that plugin's traffic between nodes, such as `[flannel.1]`.
  #interfaces: []
  # Nodes that may still use that plugin. Until a node runs Kith, its pod traffic passes unencrypted on those interfaces.
  #nodes: []

# The container runtime's CNI directories. Like `stateDir` and `runDir`, they are mounted from the host. Without Helm, also
# change the DaemonSet's volumes and mounts.
#cni:
  # Directory of the CNI plugin binaries.
  #binDir: /opt/cni/bin
  # Directory of the CNI network configuration.
  #confDir: /etc/cni/net.d

# Host directory for keys and IP allocations. It must persist across reboots.
#stateDir: /var/lib/kith
# Host directory for the agent's socket. It may be cleared at reboot.
#runDir: /run/kith
