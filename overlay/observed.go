package overlay

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/kithnet/kith/overlay/claim"
)

// PeerStatus is a WireGuard peer as its device knows it now. The zero LastHandshake means none yet.
type PeerStatus struct {
	Lane          int
	Key           claim.Key
	Endpoint      netip.AddrPort
	AllowedIPs    []netip.Prefix
	LastHandshake time.Time
	ReceivedBytes int64
	SentBytes     int64
}

// Cache is what a node keeps on disk to take its place in the mesh without the API server. The claims are in the nodes.
type Cache struct {
	Nodes      []Node
	GossipKeys [][]byte
	// ServerPorts are the API server's. They must stay exempt from node encryption while it is unreachable.
	ServerPorts []uint16
}

// Publication is what a node says of itself on its Node object.
type Publication struct {
	SigningKey claim.SigningKey
	Claim      []byte       // signed
	Addresses  []netip.Addr // of the node's status, those on its interfaces

	NodeTraffic  string
	Hub          string
	NATEndpoints string
}

// ClusterAddresses is what the API server says of the cluster's addresses, as far as it says it.
type ClusterAddresses struct {
	Pods        []netip.Prefix // kubeadm's podSubnet
	Services    []netip.Prefix // ServiceCIDRs (Kubernetes 1.33 and newer), and kubeadm's serviceSubnet
	Servers     []netip.Addr   // where the Service default/kubernetes leads
	ServerPorts []uint16
}

// DialFailure is a series of failed connections to a gossip port, from the start of the first to the end of the last.
type DialFailure struct{ First, Last time.Time }

// MainTable is the routing table that contains Kith's routes to pods.
const MainTable = 254

// RouteConflict is a route or routing rule of other software that the kernel prefers to Kith's routes.
type RouteConflict struct {
	Rule  int // priority of the rule; -1 if it is unknown
	Table int
	Route string         // as `ip route` prints it; empty if the rule itself rejects the packets
	CIDRs []netip.Prefix // the pod CIDRs that it covers, entirely or in part
}

// String names the route, its table and the rule.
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
