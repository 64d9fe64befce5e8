package inspect

import (
	"context"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/cmd/kith-agent/internal/netwalk"
)

// inspectUnderlayHop adds to p what this node knows about a flow that it sends to another node outside the tunnel: its
// source IP, and whether a secondary address responds.
func (n Node) inspectUnderlayHop(ctx context.Context, c netwalk.Connection, from, to endpoint, p *agentapi.Passage) {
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
	p.Encrypted = new(false)
	switch {
	case from.location == localNode:
		p.SentFrom = netwalk.SourceOf(c.Protocol, nonExemptPort, c.Target)
	case c.Masquerade:
		p.SentFrom = netwalk.MasqueradedSourceOf(c.Protocol, nonExemptPort, c.Target)
	default:
		p.Checks = append(p.Checks, newCheck(agentapi.CheckRoute, agentapi.CheckFailed,
			"the pod's IP is not masqueraded for %s, and %s accepts pod IPs only through the tunnel", to.address, owner))
	}
	if owner != "" && !respondsToPing(ctx, to.address) {
		p.Checks = append(p.Checks, newCheck(agentapi.CheckRoute, agentapi.CheckUnknown, "%s does not respond to a ping at its secondary address %s", owner, to.address))
	}
}
