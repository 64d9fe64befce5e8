package overlay

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/internal/supernet"
)

// The connections of pods to other nodes' IPs use the tunnel, and the nodes' own connections to the same IPs do not. No
// routing rule can tell the replies of the two apart, so nftables marks the packets that belong in the tunnel.
//
// Any routing rule costs each forwarded packet a second route lookup. A route for one TOS value in the main table would
// not, but it is unsafe:
//   - The rule of a VPN or of a second interface precedes the main table, so the guard would drop the traffic.
//   - A host process that uses that DSCP would enter the tunnel, even on an exempt port.
//   - IPv6 has no such routes.

const (
	// PodsToNodesTable has the routes to the IPs of the nodes that accept pods' connections from the tunnel.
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
	// BySecondarySource has the IPs in ByNode whose source is not the first of its family in Sources. A node's second
	// IP is reached from the second own IP, and so on, because a UDP server on the wildcard address would otherwise
	// reply from an IP that the pod has not dialed.
	BySecondarySource map[netip.Addr][]netip.Addr
	// Resolvers are the IPs in ByNode that are DNS servers of the node. Their DNS port is exempt, because any node could
	// otherwise answer the cluster's DNS queries by reporting such an IP.
	Resolvers []netip.Addr
	// Gateways are the IPs in ByNode of nodes in other sites that are also gateways of the node, because the sites'
	// subnets overlap. The pods' own connections to them are exempt.
	Gateways []netip.Addr

	owners map[netip.Addr]int // the number of nodes whose agents report each IP
}

// PodTargets returns the node IPs to which the node named self tunnels the connections of its pods. The result
// depends only on the Node objects, so that both nodes of a pair start and stop in response to the same update.
func (r Routing) PodTargets(self string, nodes []Node) PodTargets {
	i := slices.IndexFunc(nodes, func(n Node) bool { return n.Name == self })
	if i < 0 {
		return PodTargets{}
	}
	local := nodes[i]
	t := PodTargets{ByNode: map[string][]netip.Addr{}, BySecondarySource: map[netip.Addr][]netip.Addr{}, owners: make(map[netip.Addr]int, len(nodes))}
	for _, n := range nodes {
		for _, addr := range n.TunnelIPs() {
			t.owners[addr]++
		}
	}
	t.Sources = r.podTargetsOf(local, t.owners)
	ownIPs := local.TunnelIPs()
	for _, n := range nodes {
		targets := r.podTargetsOf(n, t.owners)
		for _, addr := range targets {
			sources := sameFamily(t.Sources, addr)
			if len(sources) == 0 || slices.Contains(ownIPs, addr) {
				continue
			}
			t.ByNode[n.Name] = append(t.ByNode[n.Name], addr)
			if rank := slices.Index(sameFamily(targets, addr), addr); 0 < rank && rank < len(sources) {
				t.BySecondarySource[sources[rank]] = append(t.BySecondarySource[sources[rank]], addr)
			}
			if r.isReservedFor(addr, DNSServer) {
				t.Resolvers = append(t.Resolvers, addr)
			}
			if n.Labels[SiteLabel] != local.Labels[SiteLabel] && r.isReservedFor(addr, Gateway) {
				t.Gateways = append(t.Gateways, addr)
			}
		}
	}
	return t
}

// isReservedFor reports whether the local node uses addr for the purpose, and NodeCIDRs does not confirm that a node
// has it.
func (r Routing) isReservedFor(addr netip.Addr, description string) bool {
	return len(r.NodeCIDRs) == 0 && slices.Contains(r.Bounds.ReservedRanges, Reserve(addr, description))
}

func sameFamily(all []netip.Addr, like netip.Addr) []netip.Addr {
	return slices.DeleteFunc(slices.Clone(all), func(addr netip.Addr) bool { return addr.Is4() != like.Is4() })
}

// podTargetsOf returns the IPs of n that pods reach through the tunnel.
func (r Routing) podTargetsOf(n Node, owners map[netip.Addr]int) []netip.Addr {
	if !AcceptsPods(n.NodeTraffic) {
		return nil
	}
	_, vpnIPs := ParseNodeTraffic(n.NodeTraffic)
	return slices.DeleteFunc(n.TunnelIPs(), func(addr netip.Addr) bool {
		// A dead node keeps reporting a floating IP that has moved, so only the node network can find its owner.
		isFloating := owners[addr] > 1 && !slices.Contains(n.EndpointIPs, addr) || supernet.AnyContains(r.VirtualIPs, addr)
		isInCluster := supernet.AnyContains(n.PodCIDRs, addr) || supernet.AnyContains(r.Bounds.ServiceCIDRs, addr)
		return isFloating || isInCluster || !n.hasPodCIDRInFamilyOf(addr) || !r.inNodeCIDRs(addr) || slices.Contains(vpnIPs, addr)
	})
}

// hasPodCIDRInFamilyOf reports whether n has a pod CIDR in the IP family of addr.
func (n Node) hasPodCIDRInFamilyOf(addr netip.Addr) bool {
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

// addPodTargetRoutes adds the routes for pods' connections to n's IPs. allowed are the node IPs that are allowed IPs of
// n's peer already, and the result has the further ones. nftables drops the connections to an IP that gets no route.
func (b *meshBuilder) addPodTargetRoutes(n *Node, allowed []netip.Prefix) (extra []netip.Prefix) {
	if !b.mesh.AcceptsPodTraffic {
		return nil
	}
	if !AcceptsPods(n.NodeTraffic) {
		hasStarted := n.SigningKey != "" && len(n.PodCIDRs) > 0
		// Other problems cover encryptNodes and sites.
		if hasStarted && b.localNodeTrafficMode != FromAllNodes && n.Labels[SiteLabel] == b.self.Labels[SiteLabel] {
			b.problems.add(PodsToNodePending, n.Name, "its agent does not advertise encryptPodsToNodes")
		}
		return nil
	}
	var routed []netip.Addr
	for _, addr := range b.podTargets.ByNode[n.Name] {
		cidr := hostPrefix(addr)
		if !slices.Contains(allowed, cidr) {
			// Nodes behind one NAT list its IP as their ExternalIP. That must not cut off the node that has the IP.
			isOnlyOwner := b.podTargets.owners[addr] == 1 && !b.routing.EncryptNodes && b.endpointIPProblem(addr) == ""
			if !isOnlyOwner {
				continue
			}
			extra, b.mesh.NodeAddresses = append(extra, cidr), append(b.mesh.NodeAddresses, addr)
		}
		if !slices.Contains(b.podTargets.Gateways, addr) {
			routed = append(routed, addr)
		}
		b.addRoute(n, Route{CIDR: cidr, Table: PodsToNodesTable})
		b.mesh.Routes = append(b.mesh.Routes, Route{CIDR: cidr, Lane: b.paths[n.Name].Lane, Table: LocalRepliesTable})
	}
	isExposed := func(addr netip.Addr) bool { return !slices.Contains(routed, addr) && b.needsTunnelFromPods(n, addr) }
	if addresses := n.TunnelIPs(); len(addresses) > 0 && !slices.ContainsFunc(addresses, isExposed) {
		b.mesh.ProtectedFromPods = append(b.mesh.ProtectedFromPods, n.Name)
	}
	return extra
}

// needsTunnelFromPods reports whether the connections of this node's pods to an IP of n count as unencrypted if they
// are not tunneled. They do not if both nodes are on a VPN, or if the settings say that the IP is not one of the node's
// own.
func (b *meshBuilder) needsTunnelFromPods(n *Node, addr netip.Addr) bool {
	_, ownVPNIPs := ParseNodeTraffic(b.self.NodeTraffic)
	_, vpnIPs := ParseNodeTraffic(n.NodeTraffic)
	usesVPN := slices.Contains(vpnIPs, addr) && len(sameFamily(ownVPNIPs, addr)) > 0
	isExcluded := !slices.Contains(n.EndpointIPs, addr) && (!b.routing.inNodeCIDRs(addr) || supernet.AnyContains(b.routing.VirtualIPs, addr))
	crossesNetwork := b.self.hasPodCIDRInFamilyOf(addr) && !supernet.AnyContains(n.PodCIDRs, addr) && !slices.Contains(b.localTunnelIPs, addr)
	return crossesNetwork && !usesVPN && !isExcluded
}
