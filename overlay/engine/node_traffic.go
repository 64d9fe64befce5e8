package engine

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/path"
)

// diagnoseNodeTraffic completes the diagnostic d for problems with node encryption, sites and migration.
func diagnoseNodeTraffic(p overlay.Problem, d agentapi.Problem) agentapi.Problem {
	const unencrypted = "Traffic to its node IP is not encrypted."
	switch p.Kind {
	case overlay.NotMigrated:
		d.Code = agentapi.CodeMigrationUnencrypted
		d.Effect, d.Remedy = "Traffic to and from its pods is not encrypted, and Kith enforces no policies there.", "Continue the migration."
	case overlay.NodeTrafficPending:
		d.Code, d.Effect = agentapi.CodeNodeTrafficUnencrypted, unencrypted
		d.Remedy = "Unless a rollout is in progress, upgrade or restart its agent."
	case overlay.NodeTrafficRefused:
		d.Code, d.Effect = agentapi.CodeNodeTrafficUnencrypted, "Traffic to that address does not use the tunnel, and may be dropped."
		d.Remedy = "If the address belongs to the node, add its network to nodeTraffic.cidrs."
	case overlay.DuplicateAddress:
		d.Code = agentapi.CodeDuplicateNodeAddress
		d.Effect = "Traffic to the address reaches only the node that had it first, or neither. Pod traffic is not affected."
		d.Remedy = "Give every node in every site its own IP, or delete the Node that no longer exists."
	case overlay.SitesUnsupported:
		d.Code = agentapi.CodeSitesUnsupported
		d.Effect, d.Remedy = "It is reached only at its own address, without a relay.", "Unless it is still joining, upgrade its agent."
	case overlay.HubEndpointInvalid:
		d.Code, d.Effect = agentapi.CodeHubEndpointInvalid, "The node keeps its last valid endpoint, or is not a hub."
		d.Remedy = fmt.Sprintf("Set the annotation %s to its public IP address, such as 192.0.2.1 or 192.0.2.1:51820.", overlay.EndpointAnnotation)
	case overlay.NoHub:
		d.Code, d.Object, d.Effect = agentapi.CodeHubMissing, "", "Nodes behind NAT cannot reach other sites."
		d.Remedy = fmt.Sprintf("Run `kubectl annotate node NODE %s=PUBLIC_IP` for a node that all sites can reach.", overlay.EndpointAnnotation)
	}
	return d
}

// NodeRouteProblems returns a problem for each routing rule of other software that captures traffic to node IPs, and
// one for err if the check failed.
func NodeRouteProblems(conflicts []overlay.RouteConflict, err error) (out []agentapi.Problem) {
	if err != nil {
		out = append(out, agentapi.Problem{
			Code: agentapi.CodeRouteCheckFailed, Severity: agentapi.SeverityWarning, Detail: err.Error(),
			Effect: "Rules that override Kith's routes to node IPs are not detected.", Remedy: "Run `ip rule` on the node to check.",
		})
	}
	for _, c := range conflicts {
		p := agentapi.Problem{
			Code: agentapi.CodeRouteConflict, Severity: agentapi.SeverityError,
			Detail: fmt.Sprintf("%s overrides Kith's route for node IP %s", c, c.CIDRs[0].Addr()),
			Effect: "Traffic to the IPs that it covers is dropped, because it would leave unencrypted.",
			Remedy: fmt.Sprintf("Delete the rule, or give it a priority of %d or more, so that Kith's rules can precede it.", overlay.FirstOvertakenPriority),
		}
		if c.Table == overlay.MainTable {
			p.Detail = fmt.Sprintf("ip rule %d, with %s", c.Rule, p.Detail)
		}
		if more := len(c.CIDRs) - 1; more > 0 {
			p.Detail += fmt.Sprintf(" and %d more", more)
		}
		out = append(out, p)
	}
	return out
}

// cleartextReportWindow is how long a received unencrypted packet is reported as a problem. It spans two polls of the
// Kubernetes Event writer.
const cleartextReportWindow = 30 * time.Second

// CleartextSenders returns a problem for each node from which unencrypted packets have recently arrived. ages maps a
// source IP to the time since its last such packet.
func CleartextSenders(nodes []overlay.Node, ages map[netip.Addr]time.Duration) (out []agentapi.Problem) {
	recent := func(a netip.Addr) bool { age, ok := ages[a]; return ok && age < cleartextReportWindow }
	for _, n := range nodes {
		if addresses := n.Vouched(); slices.ContainsFunc(addresses, recent) {
			out = append(out, agentapi.Problem{
				Code: agentapi.CodeCleartextFromPeer, Severity: agentapi.SeverityWarning, Object: "node " + n.Name,
				Detail: fmt.Sprintf("packets from %s arrive outside the tunnel", addresses[slices.IndexFunc(addresses, recent)]),
				Effect: "These connections and their replies are not encrypted.",
				Remedy: "This is expected from a reboot until the node's agent is ready. Otherwise check that agent, and whether another host uses the address.",
			})
		}
	}
	return out
}

// hubUnreachableAfter is how long a hub may be unresponsive, for example while its agent restarts, before it is
// reported.
const hubUnreachableAfter = 10 * time.Second

// UnreachableHubs returns a problem for each hub in another site that does not respond to probes. Gossip cannot detect
// this, because it crosses sites only inside the tunnel.
func UnreachableHubs(sites overlay.Sites, paths []path.Path, now time.Time) []agentapi.Problem {
	var out []agentapi.Problem
	for _, p := range paths {
		if hub, ok := sites.Hub(p.Node); ok && sites.Separates(p.Node) && !p.Silent.IsZero() && now.Sub(p.Silent) >= hubUnreachableAfter {
			out = append(out, agentapi.Problem{
				Code: agentapi.CodeHubUnreachable, Severity: agentapi.SeverityWarning, Object: "node " + p.Node,
				Detail: fmt.Sprintf("the hub does not respond at %s", hub.Endpoint), Effect: "Relayed traffic uses the other hubs.",
				Remedy: fmt.Sprintf("Check its agent, its annotation %s, and that UDP ports %d and %d reach it.",
					overlay.EndpointAnnotation, hub.Endpoint.Port(), hub.Endpoint.Port()+1),
			})
		}
	}
	if len(out) == len(sites.Hubs) {
		for i := range out {
			out[i].Severity, out[i].Effect = agentapi.SeverityError, "No hub responds, so other sites are unreachable except on direct paths."
		}
	}
	return out
}

// DescribePaths fills in each peer's site, its relay, and whether traffic to its node IPs uses the tunnel. The tunnels
// function confirms the last with a kernel route lookup, because rules of other software may precede Kith's.
func DescribePaths(peers []agentapi.Peer, nodes []overlay.Node, state State, tunnels func(netip.Addr) bool) {
	routed := state.Mesh.RoutedNodeAddresses()
	byName := make(map[string]overlay.Node, len(nodes))
	for _, n := range nodes {
		byName[n.Name] = n
	}
	for i := range peers {
		p, n := &peers[i], byName[peers[i].Node]
		addresses := n.Vouched()
		p.Site, p.Via = n.Labels[overlay.SiteLabel], state.Sites.Via(p.Endpoint)
		p.NodeTrafficEncrypted = len(addresses) > 0 && !slices.ContainsFunc(addresses, func(a netip.Addr) bool { return !routed[a] || !tunnels(a) })
	}
}
