package overlay

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/internal/supernet"
)

// The connections of pods to other nodes' IPs use the tunnel, and the nodes' own connections to the same IPs do not. No
// routing rule can tell the replies of the two apart, so nftables marks the packets that belong in the tunnel.

const (
	// PodsToNodesTable has the routes to the IPs of the nodes in this site that accept pods' connections from the tunnel.
	PodsToNodesTable = 7956
	// PodsToNodesMark is a fwmark that makes a route lookup use PodsToNodesTable, if all of its bits are set.
	PodsToNodesMark = 0x47000000

	// LocalRepliesTable has the same routes for the replies of this node's own sockets, but with the MTU of the devices.
	// Such a socket keeps its route on the node network. If the kernel refused one of its packets as too big for the
	// tunnel, it would lower the cached path MTU of that route, which WireGuard uses too. The tunnel's MTU would follow,
	// and the next packet would be too big again. WireGuard fragments its own packet instead.
	LocalRepliesTable = 7957
	// LocalRepliesMark selects LocalRepliesTable. It includes rerouteMark, so the tables of node encryption come first.
	LocalRepliesMark = 0x0f000000
)

// PodTargets are the node IPs between which one node tunnels the connections of pods.
type PodTargets struct {
	// Sources are the node's own IPs to which it may translate these connections.
	Sources []netip.Addr
	// ByNode has the IPs of the other nodes, by node name.
	ByNode map[string][]netip.Addr
	// Resolvers are the IPs in ByNode that are DNS servers of the node. Their DNS port is exempt, because any node could
	// otherwise answer the cluster's DNS queries by reporting such an IP.
	Resolvers []netip.Addr

	owners map[netip.Addr]int // the number of nodes whose agents report each IP
}

// PodTargets returns the node IPs to which the node named self tunnels the connections of its pods. Another node counts
// while it advertises FromPods. self counts as soon as it intends to, so that its first pod sends nothing unencrypted.
func (r Routing) PodTargets(self string, nodes []Node) PodTargets {
	i := slices.IndexFunc(nodes, func(n Node) bool { return n.Name == self })
	if i < 0 {
		return PodTargets{}
	}
	local := nodes[i]
	if intended := r.NodeTraffic(nodes); AcceptsPods(intended) {
		local.NodeTraffic = intended
	}
	t := PodTargets{ByNode: map[string][]netip.Addr{}, owners: make(map[netip.Addr]int, len(nodes))}
	for _, n := range nodes {
		for _, addr := range n.TunnelIPs() {
			t.owners[addr]++
		}
	}
	t.Sources = r.podTargetsOf(local, t.owners)
	ownIPs := local.TunnelIPs()
	for _, n := range nodes {
		if n.Labels[SiteLabel] != local.Labels[SiteLabel] {
			continue // RemoteSiteTable has its IPs
		}
		for _, addr := range r.podTargetsOf(n, t.owners) {
			hasSource := slices.ContainsFunc(t.Sources, func(source netip.Addr) bool { return source.Is4() == addr.Is4() })
			if !hasSource || slices.Contains(ownIPs, addr) {
				continue
			}
			t.ByNode[n.Name] = append(t.ByNode[n.Name], addr)
			if len(r.NodeCIDRs) == 0 && slices.Contains(r.Bounds.Reserved, Reserve(addr, DNSServer)) {
				t.Resolvers = append(t.Resolvers, addr)
			}
		}
	}
	return t
}

// podTargetsOf returns the IPs of n that pods reach through the tunnel.
func (r Routing) podTargetsOf(n Node, owners map[netip.Addr]int) []netip.Addr {
	if !AcceptsPods(n.NodeTraffic) {
		return nil
	}
	_, vpnIPs := ParseNodeTraffic(n.NodeTraffic)
	return slices.DeleteFunc(n.TunnelIPs(), func(addr netip.Addr) bool {
		// A dead node keeps reporting a floating IP that has moved, so only the node network can find its owner.
		isFloating := owners[addr] > 1 && !slices.Contains(n.Reached, addr) || supernet.AnyContains(r.VirtualIPs, addr)
		isInCluster := supernet.AnyContains(n.PodCIDRs, addr) || supernet.AnyContains(r.Bounds.Services, addr)
		return isFloating || isInCluster || !n.hasPodsLike(addr) || !r.inNodeCIDRs(addr) || slices.Contains(vpnIPs, addr)
	})
}

// hasPodsLike reports whether n has a pod CIDR in the IP family of addr.
func (n Node) hasPodsLike(addr netip.Addr) bool {
	return slices.ContainsFunc(n.PodCIDRs, func(cidr netip.Prefix) bool { return cidr.Addr().Is4() == addr.Is4() })
}

// All returns the IPs in ByNode, sorted.
func (t PodTargets) All() (all []netip.Addr) {
	for _, addresses := range t.ByNode {
		all = append(all, addresses...)
	}
	slices.SortFunc(all, netip.Addr.Compare)
	return slices.Compact(all)
}

// RoutedPodTargets returns the IPs of other nodes that have a route for the connections of pods.
func (m Mesh) RoutedPodTargets() map[netip.Addr]bool {
	routed := map[netip.Addr]bool{}
	for _, r := range m.Routes {
		if r.Table == PodsToNodesTable {
			routed[r.CIDR.Addr()] = true
		}
	}
	return routed
}

// ProtectsFromPods reports whether all connections of pods to n's IPs are encrypted, apart from exempt ports. local is
// the node of the pods, and routed is the result of its [Mesh.RoutedPodTargets].
func (n Node) ProtectsFromPods(local Node, routed map[netip.Addr]bool) bool {
	_, vpnIPs := ParseNodeTraffic(n.NodeTraffic)
	isExposed := func(addr netip.Addr) bool {
		return local.hasPodsLike(addr) && !supernet.AnyContains(n.PodCIDRs, addr) && !slices.Contains(vpnIPs, addr) && !routed[addr]
	}
	addresses := n.TunnelIPs()
	return len(addresses) > 0 && !slices.ContainsFunc(addresses, isExposed)
}

// addPodTargetRoutes adds the routes for pods' connections to n's IPs. allowed are the node IPs that are allowed IPs of
// n's peer already, and the result has the further ones. nftables drops the connections to an IP that gets no route.
func (b *meshBuilder) addPodTargetRoutes(n *Node, allowed []netip.Prefix) (further []netip.Prefix) {
	if !AcceptsPods(n.NodeTraffic) {
		b.reportPendingPodTarget(n)
	}
	for _, addr := range b.podTargets.ByNode[n.Name] {
		cidr := hostPrefix(addr)
		if !slices.Contains(allowed, cidr) {
			// Nodes behind one NAT list its IP as their ExternalIP. That must not cut off the node that has the IP.
			isOnlyOwner := b.podTargets.owners[addr] == 1 && !b.routing.EncryptNodes && b.endpointIPProblem(addr) == ""
			if !isOnlyOwner {
				continue
			}
			further, b.mesh.NodeAddresses = append(further, cidr), append(b.mesh.NodeAddresses, addr)
		}
		b.addRoute(n, Route{CIDR: cidr, Table: PodsToNodesTable})
		b.mesh.Routes = append(b.mesh.Routes, Route{CIDR: cidr, Lane: b.paths[n.Name].Lane, Table: LocalRepliesTable})
	}
	return further
}

// reportPendingPodTarget records a problem for a node that does not accept pods' connections, if this node does. With
// encryptNodes and between sites, other problems cover that.
func (b *meshBuilder) reportPendingPodTarget(n *Node) {
	mode, _ := ParseNodeTraffic(b.localNodeTrafficMode)
	self, _ := b.localNode()
	hasStarted := n.SigningKey != "" && len(n.PodCIDRs) > 0
	if mode == FromPods && hasStarted && n.Labels[SiteLabel] == self.Labels[SiteLabel] {
		b.problems.add(PodsToNodePending, n.Name, "its agent does not advertise encryptPodsToNodes")
	}
}
