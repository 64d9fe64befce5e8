package overlay

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/overlay/claim"
)

// maxPort is the highest port for lane 0 that leaves a valid port for every other lane.
const maxPort = 1<<16 - claim.Lanes

// usableUnderlayIPs returns the node's IPs that WireGuard may send to. Grant reports the others as problems.
func (b *meshBuilder) usableUnderlayIPs(n *Node) []netip.Addr {
	return slices.DeleteFunc(slices.Clone(n.Underlay()), func(addr netip.Addr) bool { return b.endpointIPProblem(addr) != "" })
}

// endpointIPProblem returns why WireGuard must not send to addr, or "" if it may. An IP in a pod CIDR is routed into
// the tunnel, so encrypted packets to it would loop.
func (b *meshBuilder) endpointIPProblem(addr netip.Addr) string {
	if holder, held := b.cidrOwners.findOverlap(netip.PrefixFrom(addr, addr.BitLen())); held {
		return fmt.Sprintf("it is in pod CIDR %s of node %s", holder.cidr, holder.node)
	}
	if !addr.IsGlobalUnicast() && !addr.IsLinkLocalUnicast() {
		return "it is not a routable unicast address"
	}
	return ""
}

// selectEndpoint returns a node's WireGuard endpoint for lane 0. It prefers the claim, which reflects an address change
// before the Node's status does. It ignores liveness, because a member reported dead may only have a lossy path.
func (b *meshBuilder) selectEndpoint(n *Node, addresses []netip.Addr) (netip.AddrPort, bool) {
	claimed := b.claims[n.Name].Endpoints
	candidates := b.validClaimedEndpoints(n, claimed)
	if len(claimed) == 0 {
		for _, addr := range addresses {
			candidates = append(candidates, netip.AddrPortFrom(addr, b.local.ListenPort))
		}
	}
	if len(candidates) == 0 {
		return netip.AddrPort{}, false
	}
	return b.preferUnderlayFamily(candidates), true
}

// validClaimedEndpoints returns the usable endpoints of a claim, and records a problem for each of the others.
func (b *meshBuilder) validClaimedEndpoints(n *Node, claimed []netip.AddrPort) []netip.AddrPort {
	var out []netip.AddrPort
	for _, ep := range claimed {
		ep = netip.AddrPortFrom(ep.Addr().Unmap(), ep.Port())
		why := b.endpointIPProblem(ep.Addr())
		if ep.Port() == 0 || ep.Port() > maxPort {
			why = "the port is zero or too high for both lanes"
		}
		if why != "" {
			b.problems.add(EndpointRefused, n.Name, "endpoint %s refused: %s", ep, why)
			continue
		}
		out = append(out, ep)
	}
	return out
}

// preferUnderlayFamily returns the first endpoint in the underlay's IP family, or else the first endpoint.
func (b *meshBuilder) preferUnderlayFamily(endpoints []netip.AddrPort) netip.AddrPort {
	for _, ep := range endpoints {
		if FamilyOf(ep.Addr()) == b.outerFamily {
			return ep
		}
	}
	return endpoints[0]
}

// laneEndpoint returns a node's endpoint on a lane. For a node in another site, the endpoint in its Path overrides the
// claimed one. A hub has no endpoint for such a node until it receives a packet, because the claimed IP is private to
// the other site.
func (b *meshBuilder) laneEndpoint(node string, claimed netip.AddrPort, lane int) netip.AddrPort {
	if selected := b.paths[node].Endpoints[lane]; selected.IsValid() || b.sites.Separates(node) && b.isHub(b.local.Name) {
		return selected
	}
	return withLanePort(claimed, lane)
}

// withLanePort converts the endpoint of lane 0 to that of the given lane.
func withLanePort(endpoint netip.AddrPort, lane int) netip.AddrPort {
	if !endpoint.IsValid() {
		return endpoint
	}
	return netip.AddrPortFrom(endpoint.Addr(), endpoint.Port()+uint16(lane))
}
