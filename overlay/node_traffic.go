package overlay

import (
	"net/netip"
	"slices"
)

// NodeTrafficAnnotation is where an agent advertises which traffic to its node's addresses it expects through the mesh, once it
// accepts that traffic. Without the annotation it expects none.
const NodeTrafficAnnotation = "kith.network/node-traffic"

// The values of NodeTrafficAnnotation.
const (
	FromOtherSites = "sites"
	FromAllNodes   = "all"
)

// NodeTraffic returns what this node advertises.
func (r Routing) NodeTraffic(nodes []Node) string {
	switch {
	case r.EncryptNodes:
		return FromAllNodes
	case multiSite(nodes):
		return FromOtherSites
	}
	return ""
}

// AcceptsNodeTraffic reports whether the node self accepts traffic to its addresses from the tunnel. It does so from before it
// advertises that until the advertisement is gone.
func (r Routing) AcceptsNodeTraffic(self string, nodes []Node) bool {
	return r.NodeTraffic(nodes) != "" || slices.ContainsFunc(nodes, func(n Node) bool { return n.Name == self && n.NodeTraffic != "" })
}

// Vouched returns the addresses that the node's agent has confirmed, beginning with the one of its claim.
func (n Node) Vouched() []netip.Addr {
	var out []netip.Addr
	for _, addr := range slices.Concat(n.Reached, n.Own) {
		if addr.IsGlobalUnicast() && addr.Zone() == "" && !IsRelayAddress(addr) && !slices.Contains(out, addr) {
			out = append(out, addr)
		}
	}
	return out
}

// addressClaimants returns the nodes that name each address in any way, the oldest first.
func (c *computation) addressClaimants() map[netip.Addr][]string {
	all := map[netip.Addr][]string{}
	for _, n := range c.nodes {
		for _, addr := range slices.Concat(n.Vouched(), n.status(), n.ExternalIPs[:min(len(n.ExternalIPs), maxAddresses)]) {
			if !slices.Contains(all[addr], n.Name) {
				all[addr] = append(all[addr], n.Name)
			}
		}
	}
	return all
}

// nodeAddresses routes another node's addresses, and returns those that its peer may use as allowed IPs. The routes do not depend
// on the peer: without one the device drops the packets.
func (c *computation) nodeAddresses(n *Node) (allowed []netip.Prefix) {
	if c.claimants == nil {
		return nil
	}
	table := c.nodeTable(n)
	for _, addr := range n.Vouched() {
		inServices := slices.ContainsFunc(c.routing.Bounds.Services, func(p netip.Prefix) bool { return p.Contains(addr) })
		if c.unfit(addr) != "" || inServices {
			continue // Grant reports it
		}
		if !c.routing.inNodeCIDRs(addr) {
			c.problems.add(NodeTrafficRefused, n.Name, "address %s is outside nodeTraffic.cidrs %s", addr, c.routing.NodeCIDRs)
			continue
		}
		claimants := c.claimants[addr]
		if len(claimants) > 1 {
			c.problems.add(DuplicateAddress, claimants[1], "address %s also belongs to node %s", addr, claimants[0])
		}
		if slices.Contains(claimants, c.local.Name) {
			continue
		}
		if len(claimants) == 1 || c.holds(n, addr) {
			allowed = append(allowed, single(addr))
			c.mesh.NodeAddresses = append(c.mesh.NodeAddresses, addr)
		} else if slices.ContainsFunc(c.nodes, func(other Node) bool { return slices.Contains(claimants, other.Name) && c.holds(&other, addr) }) {
			continue
		}
		if table != 0 {
			c.addNodeRoute(n, addr, table)
		}
	}
	return allowed
}

// nodeTable returns the table for a node's addresses, or zero if traffic to them stays outside the tunnel.
func (c *computation) nodeTable(n *Node) int {
	table := advertisedTable(c.sites, c.advertised, n)
	if table == 0 && c.advertised == FromAllNodes && n.SigningKey != "" {
		c.problems.add(NodeTrafficPending, n.Name, "its agent does not advertise encryptNodes")
	}
	if c.routing.TunnelClosed && !c.routing.Current.routesNodeTraffic() {
		c.mesh.NodeRoutesDeferred = c.mesh.NodeRoutesDeferred || table != 0
		return 0
	}
	return table
}

// advertisedTable depends only on the annotations of two nodes, so both switch on the same event.
func advertisedTable(sites Sites, advertised string, n *Node) int {
	switch {
	case sites.Separates(n.Name):
		return RemoteSiteTable
	case advertised == FromAllNodes && n.NodeTraffic == FromAllNodes:
		return LocalSiteTable
	}
	return 0
}

// routesNodeTraffic reports whether the mesh has a route or a rule for node addresses.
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

// GuardedAddresses returns the addresses of other nodes that must not be reached outside the tunnel, and those of them that are in
// the site of the node self. They are both routed and still advertised, so a guard starts after its route and ends before it.
func GuardedAddresses(self Node, nodes []Node, routed map[netip.Addr]bool) (all, sameSite []netip.Addr) {
	sites := NewSites(self.Name, nodes)
	for i, n := range nodes {
		table := advertisedTable(sites, self.NodeTraffic, &nodes[i])
		for _, addr := range n.Vouched() {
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

func (c *computation) addNodeRoute(n *Node, addr netip.Addr, table int) {
	if what := c.reservedAs(addr); what != "" {
		c.problems.add(NodeTrafficRefused, n.Name, "address %s is also %s", addr, what)
		return
	}
	i := slices.IndexFunc(c.vouched, func(own netip.Addr) bool { return own.Is4() == addr.Is4() && c.routing.inNodeCIDRs(own) })
	// Only a contested address can have a route already.
	if i < 0 || len(c.claimants[addr]) > 1 && slices.ContainsFunc(c.mesh.Routes, func(r Route) bool { return r.CIDR == single(addr) }) {
		return
	}
	c.addRoute(n, Route{CIDR: single(addr), Src: c.vouched[i], Table: table})
	c.mesh.Fallbacks = append(c.mesh.Fallbacks, Fallback{CIDR: single(addr), Table: table})
}

// holds reports whether the kernel has an address among the allowed IPs of a node's peer.
func (c *computation) holds(n *Node, addr netip.Addr) bool {
	return len(n.PodCIDRs) > 0 && slices.ContainsFunc(c.routing.Current.Lanes[:], func(l Lane) bool {
		return slices.ContainsFunc(l.Peers, func(p Peer) bool {
			return slices.Contains(p.AllowedIPs, single(addr)) && slices.Contains(p.AllowedIPs, n.PodCIDRs[0])
		})
	})
}

func (r Routing) inNodeCIDRs(addr netip.Addr) bool {
	return len(r.NodeCIDRs) == 0 || slices.ContainsFunc(r.NodeCIDRs, func(p netip.Prefix) bool { return p.Contains(addr) })
}

// reservedAs returns the role that keeps a node from attracting an address, such as that of a DNS server. The API server often
// runs on a node, and its port is exempt. An operator who configures NodeCIDRs confirms that they contain only nodes.
func (c *computation) reservedAs(addr netip.Addr) string {
	for _, r := range c.routing.Bounds.Reserved {
		if len(c.routing.NodeCIDRs) == 0 && r.What != APIServer && r.Range.Contains(addr) {
			return r.What
		}
	}
	return ""
}

// ExemptSources returns this node's source addresses that no peer has among its allowed IPs. own are its vouched addresses.
func (r Routing) ExemptSources(own []netip.Addr) []netip.Prefix {
	out := slices.Clone(r.VirtualIPs)
	for _, addr := range own {
		if !r.inNodeCIDRs(addr) && !slices.Contains(out, single(addr)) {
			out = append(out, single(addr))
		}
	}
	return out
}
