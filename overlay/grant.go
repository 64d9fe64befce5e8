package overlay

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/internal/supernet"
)

// PodCIDRBounds are the cluster's address ranges, which restrict the pod CIDRs that [Grant] accepts.
type PodCIDRBounds struct {
	Self           string          // the local node's name; no pod CIDR may cover its IPs
	PodRanges      []netip.Prefix  // the cluster's pod ranges, one of which must contain each pod CIDR; empty if unknown
	ServiceCIDRs   []netip.Prefix  // the known Service CIDRs
	ReservedRanges []ReservedRange // addresses that this node must keep reaching outside the tunnel
	// LoadBalancers are the addresses of the API server's names. No pod CIDR may cover one, but a pod range may.
	LoadBalancers []netip.Addr
}

// ReservedRange is an address range that no pod CIDR may overlap.
type ReservedRange struct {
	Range       netip.Prefix
	Description string // a description for error messages, such as "the gateway"
}

// APIServer is the Description of a ReservedRange that contains an address of the API server.
const APIServer = "the API server"

// DNSServer is the description of a reserved range that contains a DNS server of the local node.
const DNSServer = "this node's DNS server"

// Gateway is the description of a reserved range that contains a gateway of the local node.
const Gateway = "this node's gateway"

// Reserve returns a reserved range that contains only addr.
func Reserve(addr netip.Addr, description string) ReservedRange {
	return ReservedRange{Range: netip.PrefixFrom(addr, addr.BitLen()), Description: description}
}

// Grants is the result of validating the Nodes' pod CIDRs and addresses.
type Grants struct {
	Nodes    []Node // oldest first, with the validated fields PodCIDRs, Addresses and UnverifiedIPs filled in
	Problems []Problem
}

// The minimum prefix lengths of a node's pod CIDR. Even a node with the most pods that Kubernetes supports needs only a
// /24 or /64. A CIDR that is wider than these limits would capture traffic to unrelated networks.
const (
	minPrefixLen4 = 8
	minPrefixLen6 = 32
)

// The remedies that are suggested to the operator for a rejected pod CIDR.
const (
	remedyRecreateNode   = "delete the Node, so that it registers again and is allocated a free CIDR"
	remedyExtendPodRange = "delete the Node, or add the range to podCIDRs of Kith's configuration or, without podCIDRs, to podSubnet in the ConfigMap kubeadm-config"
	remedyChangePodRange = "choose a pod range outside of it (kubeadm: podSubnet) and let the node register again"
)

// Grant validates the Nodes' pod CIDRs and addresses, and decides which node owns each. Routes, guard rules,
// masquerading, policies and IPAM must all use its result, because a kubelet can put any values in its Node.
//
// A CIDR is rejected if it violates b, or covers an IP of the local node, of its own node or of an older node. If two
// CIDRs overlap, the previously granted one wins, then that of the older node, then that of the lower name.
//
// before is the previous result, or empty on the first call. A node does not lose a granted CIDR because another node
// later lists an IP or CIDR in it, or because a gateway or DNS server of the local node has moved into it.
func Grant(b PodCIDRBounds, nodes, before []Node) Grants {
	g := newGrantBuilder(b, nodes, before)
	g.forEachRequestedCIDR(func(i int, cidr netip.Prefix, grantedBefore bool) {
		if grantedBefore {
			g.tryGrant(i, cidr, i)
		}
	})
	g.forEachRequestedCIDR(func(i int, cidr netip.Prefix, grantedBefore bool) {
		if !grantedBefore {
			g.tryGrant(i, cidr, 0)
		}
	})
	for i := range g.nodes {
		g.nodes[i].Addresses, g.nodes[i].UnverifiedIPs = g.nodes[i].SplitVerified(g.acceptedAddresses(i))
	}
	return Grants{Nodes: g.nodes, Problems: slices.Compact(g.problems.sorted())}
}

// grantBuilder holds the intermediate state of [Grant].
type grantBuilder struct {
	bounds PodCIDRBounds
	// looser bounds for CIDRs that were granted before; only the API server's IPs are reserved
	boundsForPriorGrants PodCIDRBounds
	nodes                []Node // oldest first
	grantedBefore        map[nodeCIDR]bool
	nodeIPs              []nodeAddress // the underlay IPs of all nodes, sorted by IP and then by node age
	granted              grantedCIDRs
	problems             problemList
}

// nodeAddress is an underlay IP and a node that lists it.
type nodeAddress struct {
	addr   netip.Addr
	node   int // index in grantBuilder.nodes
	source addressSource
}

// addressSource tells whether a node lists an IP in its Node status or in its claim (the endpoint advertisement that
// its agent signs). If several nodes list the same IP, the node with the lowest addressSource owns it.
type addressSource int

const (
	// the status lists the IP, and the claim has no other IP of the same family
	sourceStatus    addressSource = iota
	sourceClaimOnly               // only the claim lists the IP, as for an IP on a secondary network
	// the status lists the IP, but the claim has a different IP of the same family
	sourceStatusContradicted
)

// nodeCIDR identifies one pod CIDR of one Node object.
type nodeCIDR struct {
	name, uid string
	cidr      netip.Prefix
}

// forEachRequestedCIDR calls visit for every requested pod CIDR, oldest node first. grantedBefore is true if the
// previous call of Grant gave that CIDR to the same node.
func (g *grantBuilder) forEachRequestedCIDR(visit func(node int, cidr netip.Prefix, grantedBefore bool)) {
	for i := range g.nodes {
		n := &g.nodes[i]
		for _, cidr := range n.RequestedPodCIDRs {
			cidr = cidr.Masked()
			visit(i, cidr, g.grantedBefore[nodeCIDR{n.Name, n.UID, cidr}])
		}
	}
}

func newGrantBuilder(b PodCIDRBounds, nodes, before []Node) *grantBuilder {
	g := &grantBuilder{bounds: b, nodes: slices.Clone(nodes), grantedBefore: map[nodeCIDR]bool{}}
	// A gateway or DNS server does not revoke a CIDR that was granted before. Their IPs are known before the first call
	// of Grant, so an IP inside a granted CIDR must have appeared later, and revoking the CIDR would disconnect running
	// pods. The API server's IPs become known only after the first call, so they must still be able to revoke a CIDR.
	g.boundsForPriorGrants = b
	g.boundsForPriorGrants.ReservedRanges = slices.DeleteFunc(slices.Clone(b.ReservedRanges), func(r ReservedRange) bool { return r.Description != APIServer })
	slices.SortFunc(g.nodes, compareOldestFirst)
	for _, n := range before {
		for _, cidr := range n.PodCIDRs {
			g.grantedBefore[nodeCIDR{n.Name, n.UID, cidr}] = true
		}
	}
	for i := range g.nodes {
		g.nodes[i].PodCIDRs = nil
		for _, addr := range g.nodes[i].UnderlayIPs() {
			g.nodeIPs = append(g.nodeIPs, nodeAddress{addr, i, g.nodes[i].sourceOf(addr)})
		}
	}
	slices.SortFunc(g.nodeIPs, func(a, b nodeAddress) int { return cmp.Or(a.addr.Compare(b.addr), cmp.Compare(a.node, b.node)) })
	return g
}

// tryGrant grants cidr to g.nodes[i], or records a problem with the reason. It rejects a CIDR that violates the bounds,
// overlaps a granted CIDR, or covers an IP of the local node or of any node in g.nodes[oldest:i+1].
func (g *grantBuilder) tryGrant(i int, cidr netip.Prefix, oldest int) {
	n := &g.nodes[i]
	refuse := func(kind ProblemKind, reason, remedy string) {
		g.problems.add(kind, n.Name, "pod CIDR %s refused: %s; %s", cidr, reason, remedy)
	}
	bounds := g.bounds
	if g.grantedBefore[nodeCIDR{n.Name, n.UID, cidr}] {
		bounds = g.boundsForPriorGrants
	}
	if reason, remedy := bounds.cidrViolation(cidr); reason != "" {
		refuse(CIDRRefused, reason, remedy)
		return
	}
	if owner, taken := g.granted.findOverlap(cidr); taken {
		refuse(CIDRTaken, fmt.Sprintf("node %s already has %s", owner.node, owner.cidr), remedyRecreateNode)
		return
	}
	for _, known := range g.nodeIPsIn(cidr) {
		if known.node == i && n.listsMeshAddress(cidr, known.addr) {
			continue
		}
		if owner := &g.nodes[known.node]; oldest <= known.node && known.node <= i || owner.Name == g.bounds.Self {
			refuse(CIDRCoversNodes, fmt.Sprintf("it covers address %s of node %s", known.addr, owner.Name), remedyChangePodRange)
			return
		}
	}
	g.granted.add(cidr, n.Name)
	n.PodCIDRs = append(n.PodCIDRs, cidr)
	for _, r := range g.bounds.ReservedRanges {
		if cidr.Overlaps(r.Range) {
			g.problems.add(CIDRCoversReserved, n.Name, "pod CIDR %s covers %s, %s", cidr, r.Range.Addr(), r.Description)
		}
	}
}

// listsMeshAddress reports whether addr, which the node lists, is merely the IP from cidr that Kith assigns to the
// node's WireGuard devices, and not a real underlay IP. Some kubelets and cloud providers list the IPs of all
// interfaces after the primary IP.
func (n Node) listsMeshAddress(cidr netip.Prefix, addr netip.Addr) bool {
	return slices.Contains(MeshAddresses([]netip.Prefix{cidr}), addr) && !slices.Contains(n.EndpointIPs, addr) && addr != n.UnderlayIPs()[0]
}

// nodeIPsIn returns the known node IPs that cidr contains.
func (g *grantBuilder) nodeIPsIn(cidr netip.Prefix) []nodeAddress {
	first, _ := slices.BinarySearchFunc(g.nodeIPs, cidr.Addr(), func(have nodeAddress, want netip.Addr) int {
		return have.addr.Compare(want)
	})
	last := first
	for last < len(g.nodeIPs) && cidr.Contains(g.nodeIPs[last].addr) {
		last++
	}
	return g.nodeIPs[first:last]
}

// AllowsPodCIDR reports whether cidr satisfies the bounds and covers no underlay IP of the given nodes. An IP in a
// node's own pod CIDRs does not count, because some kubelets also list the mesh IP.
func (b PodCIDRBounds) AllowsPodCIDR(cidr netip.Prefix, nodes []Node) bool {
	reason, _ := b.cidrViolation(cidr)
	coversNode := func(n Node) bool {
		return slices.ContainsFunc(n.UnderlayIPs(), func(ip netip.Addr) bool { return cidr.Contains(ip) && !supernet.AnyContains(n.PodCIDRs, ip) })
	}
	return reason == "" && !slices.ContainsFunc(nodes, coversNode)
}

// cidrViolation returns the reason why the bounds forbid cidr as a pod CIDR, and the remedy. It returns two empty
// strings if the bounds allow cidr.
func (b PodCIDRBounds) cidrViolation(cidr netip.Prefix) (reason, remedy string) {
	for _, r := range specialUseRanges() {
		if cidr.Overlaps(r.Range) {
			return fmt.Sprintf("%s are %s", r.Range, r.Description), remedyRecreateNode
		}
	}
	shortest := minPrefixLen4
	if cidr.Addr().Is6() {
		shortest = minPrefixLen6
	}
	if cidr.Bits() < shortest {
		return fmt.Sprintf("it is larger than a /%d", shortest), remedyRecreateNode
	}
	inside := func(p netip.Prefix) bool { return p.Bits() <= cidr.Bits() && p.Contains(cidr.Addr()) }
	if len(b.PodRanges) > 0 && !slices.ContainsFunc(b.PodRanges, inside) {
		return fmt.Sprintf("it is outside the cluster's pod ranges %s", b.PodRanges), remedyExtendPodRange
	}
	if i := slices.IndexFunc(b.ServiceCIDRs, cidr.Overlaps); i >= 0 {
		return fmt.Sprintf("%s is the Service CIDR", b.ServiceCIDRs[i]), remedyChangePodRange
	}
	for _, r := range b.ReservedRanges {
		if cidr.Overlaps(r.Range) {
			return fmt.Sprintf("it covers %s, %s", r.Range.Addr(), r.Description), remedyChangePodRange
		}
	}
	if i := slices.IndexFunc(b.LoadBalancers, cidr.Contains); i >= 0 {
		return fmt.Sprintf("it covers %s, %s", b.LoadBalancers[i], APIServer), remedyChangePodRange
	}
	return "", ""
}

// specialUseRanges returns the ranges that cannot be pod CIDRs in any cluster.
func specialUseRanges() []ReservedRange {
	prefix := netip.MustParsePrefix
	return []ReservedRange{
		{prefix("0.0.0.0/8"), "this host's own (RFC 1122)"}, {prefix("127.0.0.0/8"), "loopback"},
		{prefix("169.254.0.0/16"), "link-local"}, {prefix("224.0.0.0/3"), "multicast or reserved"},
		{prefix("::/96"), "loopback or unspecified"}, {prefix("::ffff:0:0/96"), "IPv4 in IPv6"},
		{prefix("fe80::/10"), "link-local"}, {prefix("ff00::/8"), "multicast"},
	}
}

// acceptedAddresses returns the IPs by which policies may match g.nodes[i]. These are the IPs in the node's signed
// claim, followed by the IPs in its status, except pod IPs, Service IPs and other nodes' IPs.
//
// The claim's IPs come first because ipBlock rules use the first IP, and the status is less trustworthy: clients other
// than the agent can write it. Nodes behind one NAT may share an ExternalIP, but an ExternalIP must not be another
// node's InternalIP.
func (g *grantBuilder) acceptedAddresses(i int) []netip.Addr {
	n := &g.nodes[i]
	var out []netip.Addr
	refused := func(addr netip.Addr, reason string) bool {
		if reason != "" {
			g.problems.add(AddressRefused, n.Name, "node address %s refused: %s", addr, reason)
		}
		return reason != ""
	}
	for _, addr := range n.EndpointIPs { // unusable IPs are skipped silently, because Compute reports them
		if g.nodeIPProblem(addr) == "" && !refused(addr, g.ownershipConflict(i, addr)) {
			out = append(out, addr)
		}
	}
	for _, addr := range n.limitedInternalIPs() {
		if !refused(addr, cmp.Or(g.nodeIPProblem(addr), g.ownershipConflict(i, addr))) && !slices.Contains(out, addr) {
			out = append(out, addr)
		}
	}
	for _, addr := range n.ExternalIPs[:min(len(n.ExternalIPs), maxAddresses)] {
		if !refused(addr, cmp.Or(g.nodeIPProblem(addr), g.ownershipConflict(i, addr))) && !slices.Contains(out, addr) {
			out = append(out, addr)
		}
	}
	return out
}

// ownershipConflict returns a message that names the node that owns addr, or "" if addr is unowned or belongs to
// g.nodes[i]. If several nodes list an IP, the local node owns it, or else the node with the lowest addressSource, or
// else the oldest node.
func (g *grantBuilder) ownershipConflict(i int, addr netip.Addr) string {
	all := g.nodeIPsIn(netip.PrefixFrom(addr, addr.BitLen()))
	if len(all) == 0 {
		return ""
	}
	owner := slices.MinFunc(all, func(a, b nodeAddress) int { return cmp.Compare(a.source, b.source) })
	for _, known := range all {
		if g.nodes[known.node].Name == g.bounds.Self {
			owner = known
		}
	}
	switch {
	case owner.node == i:
		return ""
	case owner.source == sourceClaimOnly:
		return "it is the WireGuard endpoint of node " + g.nodes[owner.node].Name
	}
	return "it is the InternalIP of node " + g.nodes[owner.node].Name
}

// sourceOf returns whether the node lists addr in its status or in its signed claim. addr must be one of the node's
// underlay IPs.
func (n Node) sourceOf(addr netip.Addr) addressSource {
	claimed := slices.Contains(n.EndpointIPs, addr)
	switch {
	case claimed && !slices.Contains(n.limitedInternalIPs(), addr):
		return sourceClaimOnly
	case !claimed && slices.ContainsFunc(n.EndpointIPs, func(have netip.Addr) bool { return have.Is4() == addr.Is4() }):
		return sourceStatusContradicted
	}
	return sourceStatus
}

// nodeIPProblem returns why addr cannot be any node's IP, or "" if it can.
func (g *grantBuilder) nodeIPProblem(addr netip.Addr) string {
	if owner, inPodCIDR := g.granted.findOverlap(netip.PrefixFrom(addr, addr.BitLen())); inPodCIDR {
		return fmt.Sprintf("it is in pod CIDR %s of node %s", owner.cidr, owner.node)
	}
	if !addr.IsGlobalUnicast() && !addr.IsLinkLocalUnicast() {
		return "it is not a routable unicast address"
	}
	if i := slices.IndexFunc(g.bounds.ServiceCIDRs, func(p netip.Prefix) bool { return p.Contains(addr) }); i >= 0 {
		return fmt.Sprintf("%s is the Service CIDR", g.bounds.ServiceCIDRs[i])
	}
	return ""
}

// grantedCIDR is a pod CIDR and the name of the node that owns it.
type grantedCIDR struct {
	cidr netip.Prefix
	node string
}

// grantedCIDRs is a set of disjoint pod CIDRs, sorted by address.
type grantedCIDRs struct {
	sorted []grantedCIDR
}

func (g *grantedCIDRs) insertionIndex(addr netip.Addr) int {
	i, _ := slices.BinarySearchFunc(g.sorted, addr, func(have grantedCIDR, want netip.Addr) int {
		return have.cidr.Addr().Compare(want)
	})
	return i
}

// findOverlap returns an entry that overlaps cidr. The entries are sorted and disjoint, so it checks only the two
// entries on either side of cidr's first address.
func (g *grantedCIDRs) findOverlap(cidr netip.Prefix) (grantedCIDR, bool) {
	i := g.insertionIndex(cidr.Addr())
	for _, near := range []int{i - 1, i} {
		if near >= 0 && near < len(g.sorted) && g.sorted[near].cidr.Overlaps(cidr) {
			return g.sorted[near], true
		}
	}
	return grantedCIDR{}, false
}

func (g *grantedCIDRs) add(cidr netip.Prefix, node string) {
	g.sorted = slices.Insert(g.sorted, g.insertionIndex(cidr.Addr()), grantedCIDR{cidr: cidr, node: node})
}
