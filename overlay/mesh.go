// Package overlay models the encrypted mesh between nodes as one value.
//
// Input: what this node is (Local), what the API server says of all nodes (Node),
// what each says of itself (claim.Claim), as a claim.Store holds it, and how this node
// sends to them (Path). Grant turns what Node objects ask for into what their nodes
// may have, within Bounds. Output of Compute, which takes nodes as granted: the Mesh
// this node's kernel should hold, and the Problems met on the way. Diff turns the Mesh the kernel has and the Mesh it
// should have into a Plan of minimal, ordered steps.
//
// The mesh has two lanes: WireGuard devices with keys of their own. Every node is a
// peer on both and is heard on both; which one a node sends on is the device of the
// route alone. So the keys of a lane that nobody sends on can change without loss.
//
// Invariants:
//   - Allowed IPs and routes for pods come from Node.PodCIDRs alone, which Grant alone fills. A claim gives a peer
//     its keys and endpoints, and nothing of another node.
//   - A node address is an allowed IP only of the one node that names it, or of the peer that already has it.
//   - Routes do not depend on liveness, so an unresponsive peer never causes a fallback to cleartext.
//   - Every address belongs to at most one node: the node created first (then the
//     smaller name) keeps a contested CIDR or key, the other is refused, as a Problem.
//   - What a node says of its addresses takes nothing from another: an address
//     within a pod CIDR is no place to send WireGuard's packets to.
//   - A member that gossip calls dead keeps its peer; a peer goes with its Node.
//   - The order of the input does not matter. Diff(m, m) is empty.
//   - No step of a Plan takes an allowed IP away before its new holder has it.
//   - A handshake that the kernel tells of is one of the keys that it has now.
//
// Out of scope: keys other than public ones, sockets, the kernel, the clock, and
// who may write a Node object.
package overlay

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/overlay/claim"
)

// AddressesAnnotation is where a node publishes which of its addresses its agent has found on its interfaces. Beside it
// are the annotations of package claim.
const AddressesAnnotation = "kith.network/addresses"

// Local is this node, as its configuration and its key file describe it.
type Local struct {
	Name        string
	Keys        [claim.Lanes]claim.Key
	Devices     [claim.Lanes]string
	ListenPort  uint16 // of lane 0; lane 1 listens on the next
	Underlay    Family
	UnderlayMTU int
	Keepalive   time.Duration
	Routing     *Routing // nil: the defaults
}

// Node is what the core needs of a Kubernetes Node object. SigningKey and Claim are
// the annotations as written; empty means absent.
type Node struct {
	Name        string
	UID         string
	Created     time.Time
	Requested   []netip.Prefix // spec.podCIDRs, a claim: only Grant reads it
	PodCIDRs    []netip.Prefix // those of Requested that Grant gave
	InternalIPs []netip.Addr
	ExternalIPs []netip.Addr
	Reached     []netip.Addr // by which its claim says that others reach it, one of a family; see Reached
	Own         []netip.Addr // which its agent has found on its interfaces: AddressesAnnotation
	Addresses   []netip.Addr // of all these, those by which Grant lets policies know the node; this, Stated and Labels are for policies alone
	Stated      []netip.Addr // what only others than its agent say: of the rules of policies those that deny know the node by it
	Labels      map[string]string
	SigningKey  string
	Claim       string
	KeyHeld     bool // SigningKey holds against another under the same UID (see claim.Store); no Node object says this

	NodeTraffic  string // NodeTrafficAnnotation
	Endpoint     string // EndpointAnnotation
	Hub          string // HubAnnotation
	NATEndpoints string // NATEndpointsAnnotation
}

// maxAddresses bounds what one Node costs those who look for it.
const maxAddresses = 8

// Underlay are the addresses at which other nodes look for this one: those of its claim, which may be on a network that its
// status does not name, then those of its status.
func (n Node) Underlay() []netip.Addr {
	others := slices.DeleteFunc(slices.Clone(n.status()), func(addr netip.Addr) bool { return slices.Contains(n.Reached, addr) })
	return slices.Concat(n.Reached, others)
}

// status is the first few InternalIPs. A kubelet writes them as it likes.
func (n Node) status() []netip.Addr {
	return n.InternalIPs[:min(len(n.InternalIPs), maxAddresses)]
}

// Member is what gossip says of a node: where it gossips, and whether it lives.
type Member struct {
	Name    string
	Address netip.AddrPort
	Alive   bool
}

// Path is how this node sends to another: the lane, 0 if nobody chose one, and
// the secret that each lane's handshakes need.
type Path struct {
	Lane      int
	Preshared [claim.Lanes]Preshared
	// Endpoints replace those of the claim, for a node in another site.
	Endpoints [claim.Lanes]netip.AddrPort
	// Greet writes the endpoint now, which also sends a packet there.
	Greet [claim.Lanes]bool
	// Initiate turns the keepalive on even if the lane is idle, so that WireGuard requests a handshake.
	Initiate [claim.Lanes]bool
	// Reset recreates the peer now, which discards its sessions and lets it send an initiation at once.
	Reset [claim.Lanes]bool
}

// Mesh is the state of the mesh's devices and routes, wanted or read.
type Mesh struct {
	Lanes       [claim.Lanes]Lane
	Routes      []Route        // by CIDR
	Unreachable []netip.Prefix // this node's own pod CIDRs
	Fallbacks   []Fallback     // by CIDR
	Rules       []Rule         // in the order in which they are added
	// NodeAddresses are the peers' allowed IPs that are node addresses. Only Compute fills it.
	NodeAddresses []netip.Addr
	// NodeRoutesDeferred reports that [Routing.TunnelClosed] keeps node traffic outside the tunnel. Only Compute sets it.
	NodeRoutesDeferred bool
}

// Lane is one device. One that was read has no peer names, and no Device if the
// link is absent.
type Lane struct {
	Device     string
	Key        claim.Key
	ListenPort uint16
	MTU        int
	Up         bool
	Addresses  []netip.Addr // this node's own, one of each family, as /32 and /128
	Peers      []Peer       // by name, then key
}

// Peer is another node's place in the WireGuard device. The zero Endpoint means
// that the peer must speak first.
type Peer struct {
	Name       string
	Key        claim.Key
	Endpoint   netip.AddrPort
	AllowedIPs []netip.Prefix
	Keepalive  time.Duration
	Preshared  Preshared
}

// Route sends a remote pod CIDR, node address or relay address into a lane. Src is not valid if this node
// has no mesh address of that family.
type Route struct {
	CIDR  netip.Prefix
	Lane  int
	Src   netip.Addr
	MTU   int
	Table int // zero: the main table
}

// MeshAddress returns the address that a node takes for itself out of its first
// pod CIDR of a family: the first usable one.
func MeshAddress(cidr netip.Prefix) netip.Addr {
	base := cidr.Masked()
	if base.Bits() >= base.Addr().BitLen()-1 {
		return base.Addr()
	}
	return base.Addr().Next()
}

// MeshAddresses are the addresses that a node takes for itself out of its pod CIDRs.
func MeshAddresses(podCIDRs []netip.Prefix) []netip.Addr {
	var out []netip.Addr
	var has4, has6 bool
	for _, cidr := range podCIDRs {
		has := &has6
		if cidr.Addr().Is4() {
			has = &has4
		}
		if !*has {
			*has = true
			out = append(out, MeshAddress(cidr))
		}
	}
	return out
}

// Sort puts m into the order that Compute and readers of the kernel agree on.
func (m *Mesh) Sort() {
	slices.SortFunc(m.Unreachable, comparePrefix)
	slices.SortFunc(m.Routes, func(a, b Route) int {
		return cmp.Or(comparePrefix(a.CIDR, b.CIDR), cmp.Compare(a.Table, b.Table), cmp.Compare(a.Lane, b.Lane))
	})
	slices.SortFunc(m.Fallbacks, func(a, b Fallback) int { return cmp.Or(comparePrefix(a.CIDR, b.CIDR), cmp.Compare(a.Table, b.Table)) })
	for i := range m.Lanes {
		m.Lanes[i].sort()
	}
}

func (l *Lane) sort() {
	slices.SortFunc(l.Addresses, netip.Addr.Compare)
	slices.SortFunc(l.Peers, func(a, b Peer) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), a.Key.Compare(b.Key))
	})
	for i := range l.Peers {
		slices.SortFunc(l.Peers[i].AllowedIPs, comparePrefix)
	}
}

func comparePrefix(a, b netip.Prefix) int {
	return cmp.Or(a.Addr().Compare(b.Addr()), cmp.Compare(a.Bits(), b.Bits()))
}
