package engine

import (
	"fmt"
	"maps"
	"net/netip"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/path"
)

// Diagnose adds a code, an effect and a remedy to a problem found by overlay.Grant or overlay.Compute.
func Diagnose(p overlay.Problem) agentapi.Problem {
	d := agentapi.Problem{Object: "node " + p.Node, Detail: p.Detail}
	switch p.Kind {
	case overlay.OwnNodeMissing:
		d.Code = agentapi.CodeNodeMissing
	case overlay.NoPodCIDR:
		d.Code = agentapi.CodePodCIDRMissing
	case overlay.KeyTaken:
		d.Code = agentapi.CodeDuplicateWireGuardKey
	case overlay.OwnKeyDiffers:
		d.Code = agentapi.CodeClaimNotPublished
	case overlay.CIDRRefused, overlay.CIDRTaken, overlay.CIDRCoversNodes:
		d.Code = agentapi.CodePodCIDRRefused // the remedy depends on the cause, and is part of Detail
	case overlay.CIDRCoversReserved:
		d.Code = agentapi.CodePodCIDRCoversLocalServer
	case overlay.AddressRefused:
		d.Code = agentapi.CodeNodeAddressRefused
	case overlay.AddressReused:
		d.Code, d.Cause = agentapi.CodeDuplicateNodeAddress, agentapi.CauseTrafficLost
		d.Effect = "Pods' traffic to the address, and with encryptNodes the nodes' too, reaches only the node that had it first, or neither, except on the exempt ports."
		d.Remedy = "Run `kubectl delete node` for the Node whose machine no longer exists. If both exist, give each its own IP, and set its kubelet's --node-ip."
	case overlay.EndpointRefused, overlay.NoEndpoint:
		d.Code = agentapi.CodePeerEndpointUnusable
	case overlay.ClaimMissing:
		d.Code = agentapi.CodeClaimMissing
	case overlay.UnderlayTooSmall:
		d.Code = agentapi.CodeUnderlayMTUTooSmall
	default:
		d = diagnoseNodeTraffic(p, d)
	}
	return problems.WithDefaults(d)
}

// Problems returns a problem for each signing key change that no administrator has accepted, and for each node whose
// claims (signed key advertisements) were recently rejected for a reason other than being outdated.
func (c *Claims) Problems() []agentapi.Problem {
	c.mu.Lock()
	defer c.mu.Unlock()
	var out []agentapi.Problem
	for _, change := range c.store.KeyChanges() {
		out = append(out, keyChangeProblem(change))
	}
	retention := problems.Of(agentapi.CodeClaimRejected).Retention
	maps.DeleteFunc(c.lastRejected, func(_ claim.Rejection, at time.Time) bool { return c.now().Sub(at) >= retention })
	for _, r := range c.store.Unresolved() {
		if _, isRecent := c.lastRejected[claim.Rejection{Node: r.Node, Cause: r.Cause}]; !isRecent {
			continue
		}
		p := problems.WithDefaults(agentapi.Problem{
			Code:   agentapi.CodeClaimRejected,
			Object: "node " + r.Node,
			Detail: "claims were rejected: " + string(r.Cause),
		})
		if r.Node == "" {
			p.Object, p.Detail = "", "claims of unknown nodes were rejected: "+string(r.Cause)
		}
		out = append(out, p)
	}
	return out
}

// keyChangeProblem describes a changed signing key and the command that accepts it. It does not quote an annotation
// that is not a valid key, because an operator might paste it into a shell.
func keyChangeProblem(c claim.KeyChange) agentapi.Problem {
	p := problems.WithDefaults(agentapi.Problem{
		Code:    agentapi.CodeSigningKeyChanged,
		Object:  "node " + c.Node,
		Subject: c.Key.String(),
		Detail:  fmt.Sprintf("signing key %s does not match pinned key %s and is ignored", c.Key, c.PinnedKey),
		Remedy:  fmt.Sprintf("If the node lost /var/lib/kith, run `kubectl kith mesh accept %s`. Otherwise, check who modified the Node.", c.Node),
	})
	if c.Key == (claim.SigningKey{}) {
		p.Subject = ""
		p.Detail = fmt.Sprintf("annotation %s is not a valid key, so pinned key %s stays in use", claim.SigningKeyAnnotation, c.PinnedKey)
		p.Remedy = "The node's agent restores the annotation. Check who modified the Node."
	}
	return p
}

// UnreachablePeers returns a problem for each node that is alive in gossip but does not respond through the tunnel.
// port is the UDP port of the first WireGuard device.
func UnreachablePeers(paths []path.Path, port uint16) []agentapi.Problem {
	var out []agentapi.Problem
	for _, p := range paths {
		if p.Unreachable {
			out = append(out, problems.WithDefaults(agentapi.Problem{
				Code:   agentapi.CodePeersSilent,
				Object: "node " + p.Node,
				Detail: "alive in gossip, but does not respond through the WireGuard tunnel",
				Remedy: fmt.Sprintf("Check that firewalls allow UDP ports %d and %d between the nodes.", port, port+1),
			}))
		}
	}
	return out
}

// BlockedGossip returns a problem for each node whose agent kept responding to probes through the tunnel while
// connections to its gossip port kept failing. An agent responds to probes only after it has opened its gossip port, so
// a firewall must be blocking that port.
func BlockedGossip(nodes []overlay.Node, paths []path.Path, failures map[netip.Addr]overlay.DialFailure, port uint16) []agentapi.Problem {
	responsive := make(map[string]time.Time, len(paths))
	for _, p := range paths {
		responsive[p.Node] = p.ResponsiveSince
	}
	var out []agentapi.Problem
	for _, n := range nodes {
		since := responsive[n.Name]
		if since.IsZero() || len(n.EndpointIPs) == 0 {
			continue
		}
		f := failures[n.EndpointIPs[0]]
		blockedFor := min(f.Last.Sub(f.First), f.Last.Sub(since))
		out = append(out, problems.AfterGrace(blockedFor, agentapi.Problem{
			Code:   agentapi.CodeGossipPortBlocked,
			Object: "node " + n.Name,
			Detail: fmt.Sprintf("gossip port %s is unreachable, although the agent responds through the tunnel", netip.AddrPortFrom(n.EndpointIPs[0], port)),
			Remedy: fmt.Sprintf("Allow TCP and UDP port %d between all nodes, and check that all agents use the same gossip.port.", port),
		})...)
	}
	return out
}
