package overlay

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/overlay/claim"
)

// maxPort is the highest valid listen port for the first WireGuard device. The second device uses the next port.
const maxPort = 1<<16 - claim.Lanes

// usableUnderlayIPs returns the node's IPs that WireGuard may send to. It drops unusable IPs silently, because Grant
// already reports them as problems.
func (b *meshBuilder) usableUnderlayIPs(n *Node) []netip.Addr {
	return slices.DeleteFunc(slices.Clone(n.UnderlayIPs()), func(addr netip.Addr) bool { return b.endpointIPProblem(addr) != "" })
}

// endpointIPProblem returns why WireGuard must not send to addr, or "" if it may. An IP in a pod CIDR is routed into
// the tunnel, so encrypted packets to it would loop.
func (b *meshBuilder) endpointIPProblem(addr netip.Addr) string {
	if owner, inPodCIDR := b.cidrOwners.findOverlap(netip.PrefixFrom(addr, addr.BitLen())); inPodCIDR {
		return fmt.Sprintf("it is in pod CIDR %s of node %s", owner.cidr, owner.node)
	}
	if !addr.IsGlobalUnicast() && !addr.IsLinkLocalUnicast() {
		return "it is not a routable unicast address"
	}
	return ""
}

// selectEndpoint returns the endpoint of a node's first WireGuard device. It prefers the endpoints in the node's claim
// (its signed key and endpoint advertisement), because the claim reflects an address change before the Node's status
// does. It ignores gossip liveness, because a node that is reported dead may merely be losing packets.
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

// validClaimedEndpoints returns the usable endpoints among those that n advertises, and records a problem for each
// unusable one.
func (b *meshBuilder) validClaimedEndpoints(n *Node, claimed []netip.AddrPort) []netip.AddrPort {
	var out []netip.AddrPort
	for _, ep := range claimed {
		ep = netip.AddrPortFrom(ep.Addr().Unmap(), ep.Port())
		reason := b.endpointIPProblem(ep.Addr())
		if ep.Port() == 0 || ep.Port() > maxPort {
			reason = "the port is zero or too high for both lanes"
		}
		if reason != "" {
			b.problems.add(EndpointRefused, n.Name, "endpoint %s refused: %s", ep, reason)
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

// laneEndpoint returns a node's endpoint for the given lane (WireGuard device). For a node in another site, the
// endpoint selected in b.paths overrides claimed, the endpoint that the node advertises. If this node is a hub (a relay
// between sites), it has no endpoint for a node in another site until that node sends a packet, because the advertised
// IP is private to the other site.
func (b *meshBuilder) laneEndpoint(node string, claimed netip.AddrPort, lane int) netip.AddrPort {
	if selected := b.paths[node].Endpoints[lane]; selected.IsValid() || b.sites.IsRemote(node) && b.isHub(b.local.Name) {
		return selected
	}
	return withLanePort(claimed, lane)
}

// withLanePort converts the endpoint of a node's first WireGuard device to the endpoint of the device with index lane.
// The devices listen on consecutive ports.
func withLanePort(endpoint netip.AddrPort, lane int) netip.AddrPort {
	if !endpoint.IsValid() {
		return endpoint
	}
	return netip.AddrPortFrom(endpoint.Addr(), endpoint.Port()+uint16(lane))
}
