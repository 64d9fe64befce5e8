// Package config parses and validates the agent's configuration file, which is the key kith.yaml of the ConfigMap kith.
//
// The input is one YAML document. The result is a typed and validated Config, or an error that lists every problem with
// its line, its key and a suggested fix.
//
// Invariants:
//   - An empty document yields Default().
//   - An unknown key, a duplicate key or a key without a value is an error, and is never ignored.
//   - A Config returned by Parse needs no further validation.
//
// Out of scope: reloading (changes take effect when the agent restarts), values that depend on the node (such as
// resolving an interface), and secrets (the gossip key is a Secret).
package config

import (
	"log/slog"
	"net/netip"
	"path"
	"time"
)

// Config is the agent's validated configuration, with defaults applied.
type Config struct {
	LogLevel slog.Level
	Underlay Underlay
	// WireGuard configures the tunnels between nodes.
	WireGuard WireGuard
	Gossip    Gossip
	Probe     Probe
	Announce  Announce
	Health    Health
	Metrics   Metrics
	Policy    Policy
	// HoldSigningKeys makes the agent trust only the first signing key that it sees for a node, until that Node object
	// is deleted.
	HoldSigningKeys bool
	// Connections limits each pod's use of the node's conntrack table, and sets how connections end.
	Connections Connections
	// Flows configures flow recording.
	Flows Flows
	// Masquerade enables SNAT to the node's IP for pod traffic that leaves the cluster.
	Masquerade bool
	// PodCIDRs are the cluster CIDRs that contain every node's pod CIDRs. If empty, they are read from kubeadm's
	// configuration, where that exists.
	PodCIDRs []netip.Prefix
	// NonMasqueradeCIDRs are destinations outside the cluster that are exempt from masquerading.
	NonMasqueradeCIDRs []netip.Prefix
	// EncryptPodsToNodes sends the connections of pods to other nodes' IPs, and their replies, through the WireGuard
	// tunnel. EncryptNodes implies it.
	EncryptPodsToNodes bool
	// EncryptNodes sends traffic to the IPs of other nodes through the WireGuard tunnel even within one site (a group
	// of nodes that reach each other without NAT).
	EncryptNodes bool
	NodeTraffic  NodeTraffic
	Migration    Migration
	CNI          CNI
	// BootProtection makes the agent save nftables rules, which protect the node from its next boot until the agent
	// runs.
	BootProtection bool
	// HonorForwardRules makes the drop rules of iptables' FORWARD chain apply to pod traffic.
	HonorForwardRules bool
	// StateDir stores keys and IP allocations across agent restarts and reboots.
	StateDir string
	// RunDir holds the agent's socket; it may be empty after a reboot.
	RunDir string
}

// Underlay configures the network that carries the tunnels. Interface, CIDRs and Reaches select this node's IP in it.
// If none of them is set, the node's InternalIP is used.
type Underlay struct {
	Family Family
	// Interface is a regular expression that must match the whole name of the IP's interface. Empty matches any.
	Interface string
	// CIDRs are networks, one of which must contain the IP. Empty matches any.
	CIDRs []netip.Prefix
	// Reaches is a destination, either an IP or ReachesAPIServer. If it is set, the node's IP must be the source IP of
	// the node's route to that destination.
	Reaches string
	// MTU is the underlay's MTU. Zero means the MTU of the interface.
	MTU int
}

// WireGuard configures the devices kith0 and kith1.
type WireGuard struct {
	// Port is the UDP port of kith0. kith1 listens on Port+1.
	Port           uint16
	Implementation Implementation
	// Rotation is the interval of automatic key rotation. Zero disables it.
	Rotation time.Duration
	// PresharedKeys makes each pair of nodes negotiate a WireGuard preshared key, for post-quantum protection.
	PresharedKeys bool
}

// Gossip configures the membership protocol.
type Gossip struct {
	Port uint16
}

// Probe configures the probes that nodes send each other through the tunnel.
type Probe struct {
	Port uint16
}

// Announce configures the announcements of new pod IPs that nodes send each other through the tunnel.
type Announce struct {
	Port uint16
}

// Health configures the endpoint for the kubelet's readiness and liveness probes.
type Health struct {
	// Port is a TCP port on the loopback address.
	Port uint16
}

// Metrics configures the Prometheus endpoint. Processes on the node can always read the metrics on the Health port.
type Metrics struct {
	// Address is the listen address for remote scrapers. The zero value disables it.
	Address netip.AddrPort
	// Pprof serves Go profiles to processes on the node.
	Pprof bool
}

// Policy configures policy enforcement and its resource limits.
type Policy struct {
	// MaxElements limits the nftables set elements of one policy. A rule that exceeds the limit fails closed.
	MaxElements int
	// NameServers are DNS servers whose responses are trusted for domain name rules, in addition to the cluster's and
	// the node's.
	NameServers []netip.Addr
	// Offload lets established connections skip policy evaluation while the rules stay unchanged.
	Offload bool
	// ConntrackMarkMask is the range of bits in the conntrack mark that Kith uses if Offload is enabled.
	ConntrackMarkMask uint32
	// DirectDigests makes each node report which ClusterNetworkPolicies it has applied (as a digest) directly to the
	// other nodes, through the tunnel, instead of in a Node annotation.
	DirectDigests bool
	// AnnotatedDigests keeps the digest in the Node annotation. It is set if the key policy.directDigests is false. If
	// neither this field nor DirectDigests is set, the size of the cluster decides.
	AnnotatedDigests bool
	// ReopenManagementAfter is how long a NodeFirewall restricts the management ports after the agent last reached the
	// API server over a new connection.
	ReopenManagementAfter time.Duration
	// IgnoreTenantAudit keeps policies enforced despite tenants' audit annotations. It is the inverse of the key
	// policy.tenantAudit, so that the zero value is the default.
	IgnoreTenantAudit bool
}

// Connections limits each pod's use of the node's conntrack table, and sets how connections end.
type Connections struct {
	// NewPerSecond limits the new connections per second of one pod. Zero means that pods are not limited unless the
	// conntrack table runs short of space.
	NewPerSecond uint32
	// ResetAfter is how long policies must deny an open TCP connection before its ends are reset. Zero turns that off,
	// and also the resets for deleted pods.
	ResetAfter time.Duration
}

// Flows configures the recording of connections and denied packets.
type Flows struct {
	Record Record
	// Events creates a PolicyDenied Event on a pod whose connection was denied.
	Events bool
	Export Export
	// ExportFirewall adds the records of the node firewall to the export.
	ExportFirewall bool
	// MemoryMiB limits the agent's memory for flow records. Zero disables recording.
	MemoryMiB int
	// History stores each namespace's distinct connections in a TrafficHistory object. It implies RecordAll and a
	// nonzero MemoryMiB.
	History bool
}

// CNI specifies the directories where the container runtime looks for plugins and network configurations.
type CNI struct {
	BinDir  string
	ConfDir string
}

// Family is the IP version of the tunnel's outer packets.
type Family string

// The values of Family. FamilyAuto uses the family of the node's first InternalIP.
const (
	FamilyAuto Family = "auto"
	FamilyIPv4 Family = "ipv4"
	FamilyIPv6 Family = "ipv6"
)

// ReachesAPIServer is the value of Underlay.Reaches that selects the route to the API server.
const ReachesAPIServer = "api-server"

// Implementation selects the kernel's WireGuard or wireguard-go.
type Implementation string

// The values of Implementation. ImplementationAuto uses the kernel's WireGuard if available, and otherwise
// wireguard-go.
const (
	ImplementationAuto      Implementation = "auto"
	ImplementationKernel    Implementation = "kernel"
	ImplementationUserspace Implementation = "userspace"
)

// Record selects which flows are recorded.
type Record string

// The values of Record.
const (
	RecordAll    Record = "all"
	RecordDenied Record = "denied"
)

// Export selects which flow records are written for a log collector.
type Export string

// The values of Export.
const (
	ExportOff    Export = "off"
	ExportDenied Export = "denied"
	ExportAll    Export = "all"
)

// DefaultPath is the path at which the manifests mount the configuration file.
const DefaultPath = "/etc/kith/kith.yaml"

// Default returns the configuration that an empty file yields.
func Default() Config {
	return Config{
		LogLevel:    slog.LevelInfo,
		Underlay:    Underlay{Family: FamilyAuto},
		WireGuard:   WireGuard{Port: 51820, Implementation: ImplementationAuto, Rotation: 7 * 24 * time.Hour, PresharedKeys: true},
		Gossip:      Gossip{Port: 7950},
		Probe:       Probe{Port: 7947},
		Announce:    Announce{Port: 7948},
		Health:      Health{Port: 7949},
		Policy:      Policy{MaxElements: 65536, Offload: true, ConntrackMarkMask: 0xfe000000, ReopenManagementAfter: 10 * time.Minute},
		Connections: Connections{ResetAfter: 30 * time.Second},
		Flows:       Flows{Record: RecordAll, Events: true, Export: ExportOff, MemoryMiB: 16},
		Masquerade:  true,
		CNI:         CNI{BinDir: "/opt/cni/bin", ConfDir: "/etc/cni/net.d"},
		StateDir:    "/var/lib/kith",
		RunDir:      "/run/kith",

		BootProtection:     true,
		EncryptPodsToNodes: true,
		HoldSigningKeys:    true,
		HonorForwardRules:  true,
		// The ports of SSH, etcd, the API server and RKE2's supervisor.
		NodeTraffic: NodeTraffic{ExemptPorts: []uint16{22, 2379, 2380, 6443, 9345}},
	}
}

// Socket returns the path of the agent's Unix socket.
func (c Config) Socket() string { return path.Join(c.RunDir, "agent.sock") }
