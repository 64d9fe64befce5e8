package engine

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/path"
)

// Diagnose adds a code, an effect and a remedy to a problem found by overlay.Grant or overlay.Compute.
func Diagnose(p overlay.Problem) agentapi.Problem {
	d := agentapi.Problem{Severity: agentapi.SeverityWarning, Object: "node " + p.Node, Detail: p.Detail}
	switch p.Kind {
	case overlay.OwnNodeMissing:
		d.Code, d.Severity = agentapi.CodeNodeMissing, agentapi.SeverityError
		d.Effect, d.Remedy = "Other nodes remove it from the mesh.", "Restart its kubelet so that it registers again."
	case overlay.NoPodCIDR:
		d.Code, d.Severity = agentapi.CodePodCIDRMissing, agentapi.SeverityError
		d.Effect, d.Remedy = "Pods cannot start on it.", "Check that kube-controller-manager runs with --allocate-node-cidrs and --cluster-cidr."
	case overlay.KeyTaken:
		d.Code, d.Severity = agentapi.CodeDuplicateWireGuardKey, agentapi.SeverityError
		d.Effect = "There is no tunnel to it."
		d.Remedy = "On the node that was copied from the other, delete /var/lib/kith/wireguard.keys and restart the agent."
	case overlay.OwnKeyDiffers:
		d.Code = agentapi.CodeClaimNotPublished
		d.Effect, d.Remedy = "Other nodes learn its keys only through gossip.", "Check the agent's log for errors from the API server."
	case overlay.CIDRRefused, overlay.CIDRTaken, overlay.CIDRCoversNodes:
		d.Code = agentapi.CodePodCIDRRefused // the remedy depends on the cause, and is part of Detail
		d.Effect = "The CIDR is not routed, and no pod gets an IP from it."
	case overlay.CIDRCoversReserved:
		d.Code = agentapi.CodePodCIDRCoversLocalServer
		d.Effect, d.Remedy = "The CIDR stays in use, so traffic to that address goes to the pod network.", "Unless it is a pod's IP, move it out of the pod range."
	case overlay.AddressRefused:
		d.Code = agentapi.CodeNodeAddressRefused
		d.Effect, d.Remedy = "Policies do not treat the address as that node's.", "Check the Node's status.addresses and its kubelet's --node-ip."
	case overlay.EndpointRefused, overlay.NoEndpoint:
		d.Code = agentapi.CodePeerEndpointUnusable
		d.Effect, d.Remedy = "The tunnel works only if that node initiates it.", "Check its InternalIP and the underlay section of Kith's configuration."
	case overlay.ClaimMissing:
		d.Code = agentapi.CodeClaimMissing
		d.Effect, d.Remedy = "There is no tunnel to it.", "Unless it is still joining, check that its agent is running."
	case overlay.UnderlayTooSmall:
		d.Code = agentapi.CodeUnderlayMTUTooSmall
		d.Effect, d.Remedy = "Large IPv6 packets between pods may be dropped.", "Increase the MTU of the node network, or correct underlay.mtu."
	default:
		return diagnoseNodeTraffic(p, d)
	}
	return d
}

// Diagnostics returns a problem for each unaccepted signing key change, and for rejected claims that are not merely
// stale.
func (c *Claims) Diagnostics() []agentapi.Problem {
	c.mu.Lock()
	defer c.mu.Unlock()
	var out []agentapi.Problem
	for _, change := range c.store.KeyChanges() {
		out = append(out, keyChangeProblem(change))
	}
	for _, r := range c.store.Rejected() {
		if r.Cause.Stale() {
			continue
		}
		p := agentapi.Problem{
			Code: agentapi.CodeClaimRejected, Severity: agentapi.SeverityWarning,
			Object: "node " + r.Node, Detail: "claims were rejected: " + string(r.Cause),
			Effect: "They did not change the mesh.", Remedy: `Search the agent's log for "claim rejected".`,
		}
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
	p := agentapi.Problem{
		Code: agentapi.CodeSigningKeyChanged, Severity: agentapi.SeverityWarning, Object: "node " + c.Node,
		Detail: fmt.Sprintf("signing key %s does not match pinned key %s and is ignored", c.Key, c.Held),
		Effect: "Only claims signed with the pinned key are accepted.",
		Remedy: fmt.Sprintf("If the node lost /var/lib/kith, run `kubectl kith mesh accept %s`. Otherwise, check who modified the Node.", c.Node),
	}
	if c.Key == (claim.SigningKey{}) {
		p.Detail = fmt.Sprintf("annotation %s is not a valid key, so pinned key %s stays in use", claim.SigningKeyAnnotation, c.Held)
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
			out = append(out, agentapi.Problem{
				Code: agentapi.CodePeersSilent, Severity: agentapi.SeverityError, Object: "node " + p.Node,
				Detail: "alive in gossip, but does not respond through the WireGuard tunnel",
				Effect: "Its pods are unreachable from the reporting node.",
				Remedy: fmt.Sprintf("Check that firewalls allow UDP ports %d and %d between the nodes.", port, port+1),
			})
		}
	}
	return out
}

// gossipBlockedAfter is how long connections to a gossip port must fail before it is reported as blocked. It exceeds
// the probe interval plus the probe timeout, so that a stopped agent misses a probe first and is not reported.
const gossipBlockedAfter = 7 * time.Second

// BlockedGossip reports the nodes whose agent kept responding to probes through the tunnel while connections to its
// gossip port kept failing. An agent responds to probes only after it has opened that port.
func BlockedGossip(nodes []overlay.Node, paths []path.Path, failures map[netip.Addr]overlay.DialFailure, port uint16) []agentapi.Problem {
	responsive := make(map[string]time.Time, len(paths))
	for _, p := range paths {
		responsive[p.Node] = p.Responsive
	}
	var out []agentapi.Problem
	for _, n := range nodes {
		since := responsive[n.Name]
		if since.IsZero() || len(n.Reached) == 0 {
			continue
		}
		if f := failures[n.Reached[0]]; min(f.Last.Sub(f.First), f.Last.Sub(since)) >= gossipBlockedAfter {
			out = append(out, agentapi.Problem{
				Code: agentapi.CodeGossipPortBlocked, Severity: agentapi.SeverityError, Object: "node " + n.Name,
				Detail: fmt.Sprintf("gossip port %s is unreachable, although the agent responds through the tunnel", netip.AddrPortFrom(n.Reached[0], port)),
				Effect: "Key rotation and the negotiation of preshared keys stall.",
				Remedy: fmt.Sprintf("Allow TCP and UDP port %d between all nodes, and check that all agents use the same gossip.port.", port),
			})
		}
	}
	return out
}
