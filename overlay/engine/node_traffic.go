package engine

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/path"
)

// diagnoseNodeTraffic returns d with the problem code for p, if p concerns node encryption, sites or a migration. It
// also sets the effect and remedy where they differ from the defaults for that code.
func diagnoseNodeTraffic(p overlay.Problem, d agentapi.Problem) agentapi.Problem {
	switch p.Kind {
	case overlay.NotMigrated:
		d.Code = agentapi.CodeMigrationUnencrypted
	case overlay.NodeTrafficPending:
		d.Code = agentapi.CodeNodeTrafficUnencrypted
		d.Cause = agentapi.CauseRollout
		d.Effect = "Traffic to its node IP is not encrypted."
		d.Remedy = "Unless a rollout is in progress, upgrade or restart its agent."
	case overlay.PodsToNodePending:
		d.Code = agentapi.CodeNodeTrafficUnencrypted
		d.Cause = agentapi.CauseRollout
		d.Effect = "The connections of pods to its node IP, and of its pods to other nodes' IPs, are not encrypted."
		d.Remedy = "Unless a rollout is in progress, upgrade or restart its agent."
	case overlay.NodeTrafficRefused:
		d.Code = agentapi.CodeNodeTrafficUnencrypted
		d.Effect = "Traffic to that address does not use the tunnel, and may be dropped."
		d.Remedy = "If the address belongs to the node, add its network to nodeTraffic.cidrs."
	case overlay.DuplicateAddress:
		d.Code = agentapi.CodeDuplicateNodeAddress
	case overlay.SitesUnsupported:
		d.Code = agentapi.CodeSitesUnsupported
	case overlay.HubEndpointInvalid:
		d.Code = agentapi.CodeHubEndpointInvalid
		d.Remedy = fmt.Sprintf("Set the annotation %s to its public IP address, such as 192.0.2.1 or 192.0.2.1:51820.", overlay.EndpointAnnotation)
	case overlay.NoHub:
		d.Code, d.Object = agentapi.CodeHubMissing, ""
		d.Remedy = fmt.Sprintf("Run `kubectl annotate node NODE %s=PUBLIC_IP` for a node that all sites can reach.", overlay.EndpointAnnotation)
	}
	return d
}

// NodeRouteProblems returns a problem for each routing rule of other software that captures traffic to node IPs, and
// one for err if the check failed.
func NodeRouteProblems(conflicts []overlay.RouteConflict, err error) (out []agentapi.Problem) {
	if err != nil {
		out = append(out, problems.WithDefaults(agentapi.Problem{
			Code:   agentapi.CodeRouteCheckFailed,
			Detail: err.Error(),
			Effect: "Rules that override Kith's routes to node IPs are not detected.",
			Remedy: "Run `ip rule` on the node to check.",
		}))
	}
	for _, c := range conflicts {
		p := problems.WithDefaults(agentapi.Problem{
			Code:   agentapi.CodeRouteConflict,
			Detail: fmt.Sprintf("%s overrides Kith's route for node IP %s", c, c.CIDRs[0].Addr()),
			Effect: "Traffic to the IPs that it covers is dropped, because it would leave unencrypted.",
			Remedy: fmt.Sprintf("Delete the rule, or give it a priority of %d or more, so that Kith's rules can precede it.", overlay.MinPrecedablePriority),
		})
		if c.Table == overlay.MainTable {
			p.Detail = fmt.Sprintf("ip rule %d, with %s", c.Rule, p.Detail)
		}
		p.Detail += phrase.AndMore(" ", len(c.CIDRs)-1)
		out = append(out, p)
	}
	return out
}

// CleartextSenders returns a problem for each node from which unencrypted packets have recently arrived. ages maps a
// source IP to the time since its last such packet.
func CleartextSenders(nodes []overlay.Node, ages map[netip.Addr]time.Duration) (out []agentapi.Problem) {
	retention := problems.Of(agentapi.CodeCleartextFromPeer).Retention
	recent := func(a netip.Addr) bool { age, ok := ages[a]; return ok && age < retention }
	for _, n := range nodes {
		if addresses := n.TunnelIPs(); slices.ContainsFunc(addresses, recent) {
			out = append(out, problems.WithDefaults(agentapi.Problem{
				Code:   agentapi.CodeCleartextFromPeer,
				Object: "node " + n.Name,
				Detail: fmt.Sprintf("packets from %s arrive outside the tunnel", addresses[slices.IndexFunc(addresses, recent)]),
			}))
		}
	}
	return out
}

// UnreachableHubs returns a problem for each hub (relay) in another site that does not respond to tunnel probes. Gossip
// cannot detect a broken tunnel to a hub, because gossip between sites itself travels through the tunnel.
func UnreachableHubs(sites overlay.Sites, paths []path.Path, now time.Time) []agentapi.Problem {
	var out []agentapi.Problem
	for _, p := range paths {
		if hub, ok := sites.Hub(p.Node); ok && sites.IsRemote(p.Node) && !p.UnresponsiveSince.IsZero() {
			out = append(out, problems.AfterGrace(now.Sub(p.UnresponsiveSince), agentapi.Problem{
				Code:   agentapi.CodeHubUnreachable,
				Object: "node " + p.Node,
				Detail: fmt.Sprintf("the hub does not respond at %s", hub.Endpoint),
				Effect: "Relayed traffic uses the other hubs.",
				Remedy: fmt.Sprintf("Check its agent, its annotation %s, and that UDP ports %d and %d reach it.",
					overlay.EndpointAnnotation, hub.Endpoint.Port(), hub.Endpoint.Port()+1),
			})...)
		}
	}
	if len(out) == len(sites.Hubs) {
		for i := range out {
			out[i] = problems.WithCause(out[i], agentapi.CauseTrafficLost)
			out[i].Effect = "No hub responds, so other sites are unreachable except on direct paths."
		}
	}
	return out
}

// DescribePaths fills in each peer's site, its relay, and whether traffic to its node IPs is encrypted. tunnels reports
// whether the kernel really routes an IP into the tunnel. That check is needed because routing rules of other software
// may precede Kith's.
func DescribePaths(peers []agentapi.Peer, nodes []overlay.Node, state State, tunnels func(netip.Addr) bool) {
	routed := state.Mesh.RoutedNodeAddresses()
	byName := make(map[string]overlay.Node, len(nodes))
	for _, n := range nodes {
		byName[n.Name] = n
	}
	for i := range peers {
		p, n := &peers[i], byName[peers[i].Node]
		addresses := n.TunnelIPs()
		p.Site, p.Via = n.Labels[overlay.SiteLabel], state.Sites.RelayHub(p.Endpoint)
		p.NodeTrafficEncrypted = len(addresses) > 0 && !slices.ContainsFunc(addresses, func(a netip.Addr) bool { return !routed[a] || !tunnels(a) })
		_, isProtected := slices.BinarySearch(state.Mesh.ProtectedFromPods, p.Node)
		p.PodsToNodeEncrypted = p.NodeTrafficEncrypted || isProtected
	}
}
