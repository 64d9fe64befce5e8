package compile

import (
	"net/netip"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/egress"
	"github.com/kithnet/kith/policy/ruleset"
)

// Attachment is a pod's network interface on this node. The ruleset blocks its traffic until the pod and the pod's
// namespace are known.
type Attachment struct {
	Pod       identity.PodKey
	UID       string      // the pod's UID; empty matches any
	Interface string      // name of the host end of the veth pair
	MAC       ruleset.MAC // MAC address of the pod's end
	Addresses []netip.Addr
}

// Network holds the node addresses and settings from which the anti-spoofing, anti-leak and NAT chains are built.
type Network struct {
	Node      string // name of the local node in Nodes
	Nodes     []policy.Node
	APIServer []netip.AddrPort // endpoints of the Service default/kubernetes
	// APIService is the IP that the agent dials for the API server. Neither PodRanges nor NextPodCIDRs drop connections to
	// it, because an agent that is cut off cannot learn that the API server has moved there.
	APIService netip.Addr
	// pod CIDRs of deleted nodes, which are still treated as cluster addresses for a while
	ReleasedCIDRs []netip.Prefix
	// PodRanges are the addresses that only pods can have, including those of Nodes that are not in Nodes yet. Traffic
	// to them leaves only through the tunnel. For enforce.Input, nil means "unknown", and keeps the table's ranges.
	PodRanges []netip.Prefix
	// NextPodCIDRs may become the pod CIDRs of new Nodes. Pods' new connections to them are dropped unless the table has
	// ruleset.NodeWatchTimer.
	NextPodCIDRs []netip.Prefix
	NoMasquerade []netip.Prefix // external destinations that pods reach without SNAT
	Ports        Ports
	CanReset     bool // the kernel can reject with a TCP RST; used for lost conntrack entries and for IPs without a pod
	LogDenials   bool // packets that policies deny are logged to NFLOG
	Exceptions   Exceptions
	Egress       egress.Rules // the cluster's EgressGateways
}

// LocalNode returns the node that n.Node names, or the zero Node if n.Nodes lacks it.
func (n Network) LocalNode() policy.Node {
	for _, node := range n.Nodes {
		if node.Name == n.Node {
			return node
		}
	}
	return policy.Node{}
}

// Ports are the ports on which every node listens for Kith's node-to-node traffic. Zero means unused.
type Ports struct {
	Gossip    uint16 // UDP and TCP
	WireGuard uint16 // UDP port of the first device; the second uses the next port
	Probe     uint16 // UDP port for connectivity probes, on the mesh IPs
	Announce  uint16 // UDP port for pod IP announcements, on the mesh IPs
}

// Side selects whether a RateLimit applies to an IP as the client or as the server of connections.
type Side uint8

// The sides of a RateLimit. ClientSide limits the new connections from the IP, as a client. ServerSide limits the new
// connections to the IP, as a server, from clients that are not pods.
const (
	ClientSide Side = iota
	ServerSide
)

// RateLimit caps the new connections per second for one IP, in addition to the limit that SetPodRateLimit sets for all
// local pods.
type RateLimit struct {
	Address   netip.Addr
	Side      Side
	PerSecond uint32
}

// VethPrefix is the name prefix of the host end of every pod's veth pair.
const VethPrefix = base.VethPrefix

// Devices are the names of the two WireGuard devices.
var Devices = base.Devices
