package overlay

import (
	"net/netip"
	"slices"
)

// EgressAddressesAnnotation is the Node annotation in which an agent publishes the egress IPs that are on its node's
// interfaces. It includes only the IPs of EgressGateways that list the node.
const EgressAddressesAnnotation = "kith.network/egress-addresses"

// EgressFailuresAnnotation is the Node annotation in which a gateway's agent lists the EgressGateways whose traffic the
// node cannot deliver, although it has their address.
const EgressFailuresAnnotation = "kith.network/egress-failures"

// EgressTable has the routes from pods to the destinations of EgressGateways.
const EgressTable = 7953

// EgressMark is a fwmark that makes a route lookup use EgressTable, if all of its bits are set.
const EgressMark = 0x4d000000

// maxEgressAddresses limits the IPs that are read from EgressAddressesAnnotation.
const maxEgressAddresses = 1024

// ParseEgressAddresses parses the value of EgressAddressesAnnotation, and skips malformed entries.
func ParseEgressAddresses(value string) []netip.Addr {
	return parseValidAddresses(value, maxEgressAddresses)
}

// addEgressRoutes routes the destinations for which n is the selected gateway, and returns them as allowed IPs of its
// peer. It skips an IP family in which this node has no pods.
func (b *meshBuilder) addEgressRoutes(n *Node) (allowed []netip.Prefix) {
	for _, cidr := range b.routing.Egress[n.Name] {
		if slices.ContainsFunc(b.mesh.LocalPodCIDRs, func(own netip.Prefix) bool { return own.Addr().Is4() == cidr.Addr().Is4() }) {
			b.addRoute(n, Route{CIDR: cidr, Table: EgressTable})
			allowed = append(allowed, cidr)
		}
	}
	return allowed
}

// egressCIDRs returns the destinations of the routes in EgressTable.
func (m Mesh) egressCIDRs() map[netip.Prefix]bool {
	all := map[netip.Prefix]bool{}
	for _, r := range m.Routes {
		if r.Table == EgressTable {
			all[r.CIDR] = true
		}
	}
	return all
}

// EgressRoutes returns the destinations that are routed to each egress gateway, by node name. m may have been read from
// the kernel, whose peers have no names, so a peer is recognized by its pod CIDR.
func (m Mesh) EgressRoutes(nodes []Node) map[string][]netip.Prefix {
	routed := m.egressCIDRs()
	if len(routed) == 0 {
		return nil
	}
	out := map[string][]netip.Prefix{}
	for _, lane := range m.Lanes {
		for _, p := range lane.Peers {
			cidrs := slices.DeleteFunc(slices.Clone(p.AllowedIPs), func(cidr netip.Prefix) bool { return !routed[cidr] })
			if len(cidrs) == 0 {
				continue
			}
			if i := slices.IndexFunc(nodes, func(n Node) bool { return len(n.PodCIDRs) > 0 && slices.Contains(p.AllowedIPs, n.PodCIDRs[0]) }); i >= 0 {
				out[nodes[i].Name] = append(out[nodes[i].Name], cidrs...)
			}
			for _, cidr := range cidrs {
				delete(routed, cidr) // report each CIDR once, although both lanes have it
			}
		}
	}
	return out
}
