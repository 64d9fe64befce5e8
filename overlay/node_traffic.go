package overlay

import (
	"net/netip"
	"slices"
	"strings"
)

// NodeTrafficAnnotation is the Node annotation in which an agent advertises which nodes should send traffic for its
// node IPs through the mesh. If the annotation is absent, no node should.
const NodeTrafficAnnotation = "kith.network/node-traffic"

// The modes in NodeTrafficAnnotation. Each includes the traffic of those before it.
const (
	FromOtherSites = "sites"
	// FromPods may be followed by a space and a comma-separated list of Routing.VPNIPs.
	FromPods     = "pods"
	FromAllNodes = "all"
)

// ParseNodeTraffic splits a value of NodeTrafficAnnotation. It skips malformed IPs.
func ParseNodeTraffic(value string) (mode string, vpnIPs []netip.Addr) {
	mode, list, hasList := strings.Cut(value, " ")
	if hasList {
		vpnIPs = parseValidAddresses(list, 3*maxAddresses)
	}
	return mode, vpnIPs
}

// AcceptsPods reports whether a value of NodeTrafficAnnotation asks for the connections of pods.
func AcceptsPods(value string) bool {
	mode, _, _ := strings.Cut(value, " ")
	return mode == FromPods || mode == FromAllNodes
}

// NodeTraffic returns the value of NodeTrafficAnnotation that this node should publish.
func (r Routing) NodeTraffic(nodes []Node) string {
	switch {
	case r.EncryptNodes:
		return FromAllNodes
	case r.EncryptPodsToNodes && len(r.VPNIPs) > 0:
		return FromPods + " " + FormatAddresses(r.VPNIPs)
	case r.EncryptPodsToNodes:
		return FromPods
	case hasMultipleSites(nodes):
		return FromOtherSites
	}
	return ""
}

// AcceptsNodeTraffic reports whether the node named self accepts traffic to its node IPs from the tunnel. It starts
// accepting before it publishes NodeTrafficAnnotation, and stops only after the annotation is removed.
func (r Routing) AcceptsNodeTraffic(self string, nodes []Node) bool {
	return r.NodeTraffic(nodes) != "" || slices.ContainsFunc(nodes, func(n Node) bool { return n.Name == self && n.NodeTraffic != "" })
}

// MayTunnelOwnTraffic reports whether the node named self may route its own connections to other nodes into the tunnel.
func (r Routing) MayTunnelOwnTraffic(self string, nodes []Node) bool {
	advertisesAll := func(n Node) bool { return n.Name == self && n.NodeTraffic == FromAllNodes }
	return r.EncryptNodes || hasMultipleSites(nodes) || slices.ContainsFunc(nodes, advertisesAll)
}

// VerifiedIPs returns the IPs that the node's agent has confirmed: first its advertised WireGuard endpoints, then the
// IPs that it found on its interfaces.
func (n Node) VerifiedIPs() []netip.Addr { return distinctRoutable(n.EndpointIPs, n.InterfaceIPs) }

// TunnelIPs returns the IPs that node encryption and routing between sites cover. They include the IPs that the node
// has lost, so they must grant no access. Those come last, because the first IP of a family is the source of tunneled
// traffic.
func (n Node) TunnelIPs() []netip.Addr {
	return distinctRoutable(n.EndpointIPs, n.InterfaceIPs, n.LostIPs)
}

func distinctRoutable(lists ...[]netip.Addr) []netip.Addr {
	var out []netip.Addr
	for _, addr := range slices.Concat(lists...) {
		if addr.IsGlobalUnicast() && addr.Zone() == "" && !IsRelayAddress(addr) && !slices.Contains(out, addr) {
			out = append(out, addr)
		}
	}
	return out
}

// indexNodesByIP maps each node IP to the names of the nodes that list it in their signed claim, annotation or status,
// oldest node first.
func (b *meshBuilder) indexNodesByIP() map[netip.Addr][]string {
	all := map[netip.Addr][]string{}
	for _, n := range b.nodes {
		for _, addr := range slices.Concat(n.TunnelIPs(), n.limitedInternalIPs(), n.ExternalIPs[:min(len(n.ExternalIPs), maxAddresses)]) {
			if !slices.Contains(all[addr], n.Name) {
				all[addr] = append(all[addr], n.Name)
			}
		}
	}
	return all
}

// addNodeIPRoutes adds routes for another node's IPs, and returns the IPs that may be allowed IPs of that node's
// WireGuard peer. The routes are added even if there is no peer, so that the device drops the packets instead of
// letting them leave unencrypted.
func (b *meshBuilder) addNodeIPRoutes(n *Node) (allowed []netip.Prefix) {
	if b.nodesByIP == nil {
		return nil
	}
	table := b.routingTableForNode(n)
	for _, addr := range n.TunnelIPs() {
		inServices := slices.ContainsFunc(b.routing.Bounds.ServiceCIDRs, func(p netip.Prefix) bool { return p.Contains(addr) })
		if b.endpointIPProblem(addr) != "" || inServices {
			continue // Grant reports this as a problem
		}
		if !b.routing.inNodeCIDRs(addr) {
			if table != 0 || slices.Contains(n.EndpointIPs, addr) {
				b.problems.add(NodeTrafficRefused, n.Name, "address %s is outside nodeTraffic.cidrs %s", addr, b.routing.NodeCIDRs)
			}
			continue
		}
		owners := b.nodesByIP[addr]
		if len(owners) > 1 {
			b.problems.add(b.duplicateKind(addr, owners[0], owners[1]), owners[1], "address %s also belongs to node %s", addr, owners[0])
		}
		if slices.Contains(owners, b.local.Name) {
			continue
		}
		if len(owners) == 1 || b.peerHasAllowedIP(n, addr) {
			allowed = append(allowed, hostPrefix(addr))
			b.mesh.NodeAddresses = append(b.mesh.NodeAddresses, addr)
		} else if slices.ContainsFunc(b.nodes, func(other Node) bool {
			return slices.Contains(owners, other.Name) && b.peerHasAllowedIP(&other, addr)
		}) {
			continue
		}
		if table != 0 {
			b.addNodeRoute(n, addr, table)
		}
	}
	return allowed
}

// duplicateKind returns the problem of two nodes that list the same IP. Within a site, usually a new machine has the IP
// of a dead one. The IP still does not move to the new node, because a node could then take over the encrypted traffic
// of any node that is briefly down.
func (b *meshBuilder) duplicateKind(addr netip.Addr, older, newer string) ProblemKind {
	named := func(name string) Node {
		return b.nodes[slices.IndexFunc(b.nodes, func(n Node) bool { return n.Name == name })]
	}
	isEndpointOfBoth := slices.Contains(named(older).EndpointIPs, addr) && slices.Contains(named(newer).EndpointIPs, addr)
	losesTraffic := b.routing.EncryptNodes || b.routing.EncryptPodsToNodes && isEndpointOfBoth
	if losesTraffic && named(older).Labels[SiteLabel] == named(newer).Labels[SiteLabel] {
		return AddressReused
	}
	return DuplicateAddress
}

// routingTableForNode returns the routing table for a node's IPs, or 0 if traffic to them stays outside the tunnel.
func (b *meshBuilder) routingTableForNode(n *Node) int {
	table := advertisedTable(b.sites, b.localNodeTrafficMode, n)
	if table == 0 && b.localNodeTrafficMode == FromAllNodes && n.SigningKey != "" {
		b.problems.add(NodeTrafficPending, n.Name, "its agent does not advertise encryptNodes")
	}
	if b.routing.TunnelClosed && !b.routing.CurrentMesh.routesNodeTraffic() {
		b.mesh.NodeRoutesDeferred = b.mesh.NodeRoutesDeferred || table != 0
		return 0
	}
	return table
}

// advertisedTable returns the routing table for n's IPs, or 0 if traffic to them bypasses the tunnel. advertised is the
// local node's NodeTrafficAnnotation. The result depends only on the two Node objects, so that both nodes start and
// stop tunneling in response to the same update.
func advertisedTable(sites Sites, advertised string, n *Node) int {
	switch {
	case sites.IsRemote(n.Name):
		return RemoteSiteTable
	case advertised == FromAllNodes && n.NodeTraffic == FromAllNodes:
		return LocalSiteTable
	}
	return 0
}

// routesNodeTraffic reports whether the mesh has a route or a rule for node IPs.
func (m Mesh) routesNodeTraffic() bool {
	return len(m.RoutedNodeAddresses()) > 0 || slices.ContainsFunc(m.Rules, func(r Rule) bool { return r.Table == LocalSiteTable })
}

// RoutedNodeAddresses returns the addresses of other nodes that have routes into the mesh.
func (m Mesh) RoutedNodeAddresses() map[netip.Addr]bool {
	routed := make(map[netip.Addr]bool, len(m.Fallbacks))
	for _, f := range m.Fallbacks {
		if f.Table != MeshTable {
			routed[f.CIDR.Addr()] = true
		}
	}
	return routed
}

// GuardedAddresses returns the IPs of other nodes that nftables must block outside the tunnel, and the subset that is
// in self's site. An IP is included only while it is routed into the tunnel and its node still advertises node
// encryption. This way the blocking rule is added after the route, and removed before the route.
func GuardedAddresses(self Node, nodes []Node, routed map[netip.Addr]bool) (all, sameSite []netip.Addr) {
	sites := NewSites(self.Name, nodes)
	for i, n := range nodes {
		table := advertisedTable(sites, self.NodeTraffic, &nodes[i])
		for _, addr := range n.TunnelIPs() {
			if table == 0 || n.Name == self.Name || !routed[addr] {
				continue
			}
			if all = append(all, addr); table == LocalSiteTable {
				sameSite = append(sameSite, addr)
			}
		}
	}
	return all, sameSite
}

func (b *meshBuilder) addNodeRoute(n *Node, addr netip.Addr, table int) {
	if description := b.reservedUseOf(addr); description != "" {
		b.problems.add(NodeTrafficRefused, n.Name, "address %s is also %s", addr, description)
		return
	}
	i := slices.IndexFunc(b.localTunnelIPs, func(own netip.Addr) bool { return own.Is4() == addr.Is4() && b.routing.inNodeCIDRs(own) })
	// Skip the IP if there is no usable source IP, or if it already has a route, which happens only if several nodes
	// list it.
	if i < 0 || len(b.nodesByIP[addr]) > 1 && slices.ContainsFunc(b.mesh.Routes, func(r Route) bool { return r.CIDR == hostPrefix(addr) }) {
		return
	}
	b.addRoute(n, Route{CIDR: hostPrefix(addr), Src: b.localTunnelIPs[i], Table: table})
	b.mesh.Fallbacks = append(b.mesh.Fallbacks, Fallback{CIDR: hostPrefix(addr), Table: table})
}

// peerHasAllowedIP reports whether n's peer currently has addr as an allowed IP in the kernel.
func (b *meshBuilder) peerHasAllowedIP(n *Node, addr netip.Addr) bool {
	return len(n.PodCIDRs) > 0 && slices.ContainsFunc(b.routing.CurrentMesh.Lanes[:], func(l Lane) bool {
		return slices.ContainsFunc(l.Peers, func(p Peer) bool {
			return slices.Contains(p.AllowedIPs, hostPrefix(addr)) && slices.Contains(p.AllowedIPs, n.PodCIDRs[0])
		})
	})
}

func (r Routing) inNodeCIDRs(addr netip.Addr) bool {
	return len(r.NodeCIDRs) == 0 || slices.ContainsFunc(r.NodeCIDRs, func(p netip.Prefix) bool { return p.Contains(addr) })
}

// reservedUseOf returns what addr is reserved for, such as a DNS server, if that forbids routing it to a node.
// Otherwise it returns "". The API server's IPs may be routed, because the API server often runs on a node and its port
// bypasses the tunnel anyway. Nothing is reserved if the operator has set NodeCIDRs, which confirms that those ranges
// contain only nodes.
func (b *meshBuilder) reservedUseOf(addr netip.Addr) string {
	for _, r := range b.routing.Bounds.ReservedRanges {
		if len(b.routing.NodeCIDRs) == 0 && r.Description != APIServer && r.Range.Contains(addr) {
			return r.Description
		}
	}
	return ""
}

// ExemptSources returns the local source IPs whose packets must bypass the tunnel, because they are not among this
// node's allowed IPs on its peers. own lists this node's IPs, from [Node.TunnelIPs].
func (r Routing) ExemptSources(own []netip.Addr) []netip.Prefix {
	out := slices.Clone(r.VirtualIPs)
	for _, addr := range own {
		if !r.inNodeCIDRs(addr) && !slices.Contains(out, hostPrefix(addr)) {
			out = append(out, hostPrefix(addr))
		}
	}
	return out
}
