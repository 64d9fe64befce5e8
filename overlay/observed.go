package overlay

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/kithnet/kith/overlay/claim"
)

// PeerStatus is the live state of a WireGuard peer. LastHandshake is zero if there has been none.
type PeerStatus struct {
	Lane          int
	Key           claim.Key
	Endpoint      netip.AddrPort
	AllowedIPs    []netip.Prefix
	LastHandshake time.Time
	ReceivedBytes int64
	SentBytes     int64
}

// Cache is the state that a node stores on disk so that it can join the mesh without the API server. Each Node includes
// its claim (signed key advertisement).
type Cache struct {
	Nodes      []Node
	GossipKeys [][]byte
	// APIServerPorts are the API server's ports. They are cached so that they stay exempt from node encryption while
	// the API server is unreachable.
	APIServerPorts []uint16
	// JoinedUID is the UID with which the local Node could last start pods, or "". A Node with another UID must first
	// advertise FromPods, if it is configured to. JoinedUID is nil in an earlier layout, whose Node has pods already.
	JoinedUID *string
	PodRangeSources
}

// PodRangeSources has the inputs for the guard of the pod range that may be unreadable when an agent starts.
type PodRangeSources struct {
	APIServers  []netip.Addr   // further addresses at which nodes reach the API server
	ProxyRanges []netip.Prefix // the pod range of the node's kube-proxy
	// LoadBalancers are those of APIServers to which the API server's names last resolved. No new pod CIDR may contain one.
	LoadBalancers []netip.Addr
}

// Publication holds the annotations that an agent publishes on its own Node.
type Publication struct {
	SigningKey claim.SigningKey
	Claim      []byte       // the node's signed advertisement of its WireGuard keys and endpoints
	Addresses  []netip.Addr // the node IPs that are assigned to local interfaces
	LostIPs    []netip.Addr // the value of LostAddressesAnnotation

	NodeTraffic  string
	Hub          string
	NATEndpoints string
}

// ClusterAddresses holds the address ranges read from the API server. A field is empty if its source is unavailable.
type ClusterAddresses struct {
	PodRanges      []netip.Prefix // kubeadm's podSubnet
	ServiceCIDRs   []netip.Prefix // ServiceCIDRs (Kubernetes 1.33 and newer), and kubeadm's serviceSubnet
	APIServers     []netip.Addr   // the endpoints of the Service default/kubernetes
	APIServerPorts []uint16
	// ControlPlaneHost is the IP or DNS name in kubeadm's controlPlaneEndpoint.
	ControlPlaneHost string
	// Incomplete is set if RBAC denied a request, so that a missing address may still be in use.
	Incomplete bool
}

// DialFailure is the time span of consecutive failed connection attempts to a gossip port, from the start of the first
// attempt to the end of the last.
type DialFailure struct{ First, Last time.Time }

// MainTable is the routing table that contains Kith's routes to pods.
const MainTable = 254

// RouteConflict is a route or routing rule of other software that the kernel prefers to Kith's routes.
type RouteConflict struct {
	Rule  int // priority of the rule, or -1 if unknown
	Table int
	Route string         // as `ip route` prints it; empty if the rule itself rejects the packets
	CIDRs []netip.Prefix // the pod CIDRs that the conflicting route or rule covers, entirely or in part
	// Selector is set if the rule affects only packets with a certain mark, input interface or port, such as "fwmark
	// 0x100". It is unknown whether there are such packets.
	Selector string
}

// String describes the route, its table and the rule.
func (c RouteConflict) String() string {
	switch {
	case c.Route == "":
		return fmt.Sprintf("ip rule %d", c.Rule)
	case c.Table == MainTable:
		return fmt.Sprintf("route %q in table main", c.Route)
	case c.Rule < 0:
		return fmt.Sprintf("route %q in table %d", c.Route, c.Table)
	}
	return fmt.Sprintf("route %q in table %d (ip rule %d)", c.Route, c.Table, c.Rule)
}
