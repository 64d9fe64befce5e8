package hosttrace

import (
	"context"
	"slices"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/linux/netwalk"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
)

// inspectUnderlayHop adds to trace what this node knows about a flow that it sends to another node outside the tunnel:
// its source IP, and whether a secondary address responds.
func (n Node) inspectUnderlayHop(ctx context.Context, c netwalk.Connection, from, to endpoint, trace *agentapi.NodeTrace) {
	if from.location != localNode && from.location != localPod {
		return
	}
	owner := ""
	if to.location == externalHost && n.OwnerOf != nil {
		owner = n.OwnerOf(to.address)
	}
	if owner == "" && (to.location != remoteNode || to.tunnelled()) {
		return
	}
	trace.Encrypted = new(false)
	switch {
	case from.location == localNode:
		trace.SentFrom = netwalk.SourceOf(c.Protocol, nonExemptPort, c.Target)
	case c.Masquerade:
		trace.SentFrom = netwalk.MasqueradedSourceOf(c.Protocol, nonExemptPort, c.Target)
	default:
		trace.Checks = append(trace.Checks, newCheck(agentapi.CheckRoute, agentapi.CheckFailed,
			"the pod's IP is not masqueraded for %s, and %s accepts pod IPs only through the tunnel: "+
				"connect to an IP that the Node lists, or masquerade this one (masquerade: true, and no entry of nonMasqueradeCIDRs that contains it)", to.address, owner))
	}
	if owner != "" && !respondsToPing(ctx, to.address) {
		trace.Checks = append(trace.Checks, newCheck(agentapi.CheckRoute, agentapi.CheckUnknown, "%s does not respond to a ping at its secondary address %s", owner, to.address))
	}
}

// checkSourceAddress returns a failure if this node has a route to an external host, but no source IP to which that
// host can reply. Without an address of the IP family, the kernel takes a link-local one or its IP in the pod CIDR.
func checkSourceAddress(network compile.Network, c netwalk.Connection, from, to endpoint) []agentapi.Check {
	if to.location != externalHost || !to.address.IsGlobalUnicast() || !c.Masquerade && from.location != localNode {
		return nil
	}
	if out, err := netwalk.OutgoingInterface(c.Protocol, nonExemptPort, c.Target); err != nil || slices.Contains(compile.Devices[:], out) {
		return nil // checkNode reports a missing route, and replies to the pod CIDR can return through a tunnel
	}
	source := netwalk.MasqueradedSourceOf(c.Protocol, nonExemptPort, c.Target)
	inPodCIDR := slices.ContainsFunc(network.Nodes, func(n policy.Node) bool { return anyPrefixContains(n.PodCIDRs, source) })
	if source.IsValid() && !inPodCIDR && !(source.Is6() && source.IsLinkLocalUnicast()) {
		return nil
	}
	return []agentapi.Check{newCheck(agentapi.CheckRoute, agentapi.CheckFailed,
		"%s has no address outside its pod CIDR to which %s can reply (see `ip route get %[2]s`)", network.Node, to.address)}
}
