package connectivity

import (
	"fmt"
	"slices"
	"strings"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/phrase"
)

// checkAgentsReady returns the result of the Agents check, with a failure for each node whose agent is not ready.
func checkAgentsReady(agents []Agent, nodes []node) Result {
	r := Result{Check: Agents, Title: "agents are ready", Outcome: Passed, Summary: phrase.Count(len(nodes), "node")}
	for _, n := range nodes {
		a := Agent{Error: "the node no longer runs Kith"}
		if i := slices.IndexFunc(agents, func(a Agent) bool { return a.Node == n.Name }); i >= 0 {
			a = agents[i]
		}
		switch {
		case a.Report == nil:
			r.Failures = append(r.Failures, Failure{From: n.Name, Observed: a.Error})
		case !a.Report.Ready:
			r.Failures = append(r.Failures, Failure{From: n.Name, Observed: strings.Join(a.Report.Reasons, "; ")})
		}
	}
	if len(r.Failures) > 0 {
		r.Outcome, r.NextCommand = Failed, diagnosticCommand(Agents)
	}
	return r
}

// unencryptedDropCauses returns the causes under which an agent's firewall rules (the guard) count pod packets that
// they drop for leaving or arriving unencrypted.
func unencryptedDropCauses() []string { return []string{"leaves-in-clear", "comes-in-clear"} }

// checkTunnel compares the agents' counters from before and after the test traffic, in which each node sent minBytes to
// every other node. At least that many bytes must have gone through the tunnel, and no packet may have been dropped for
// bypassing the tunnel.
func checkTunnel(before, after []Agent, nodes []string, minBytes int64) Result {
	r := Result{Check: Tunnel, Title: "pod-to-pod traffic is encrypted", Outcome: Passed}
	if len(nodes) < 2 {
		r.Outcome, r.Summary = NotRun, "only one node, so there is no traffic between nodes"
		return r
	}
	known, mtu := 0, 0
	for _, current := range after {
		i := slices.IndexFunc(before, func(a Agent) bool { return a.Node == current.Node })
		if !slices.Contains(nodes, current.Node) || i < 0 || before[i].Report == nil || current.Report == nil || current.Report.GuardDrops == nil {
			continue
		}
		known++
		r.Failures = append(r.Failures, tunnelBypassFailures(before[i].Report, current.Report)...)
		r.Failures = append(r.Failures, tunnelShortfallFailures(before[i].Report, current.Report, nodes, minBytes)...)
		for _, path := range current.Report.TunnelPaths {
			if path.MTU > 0 && (mtu == 0 || path.MTU < mtu) {
				mtu = path.MTU
			}
		}
	}
	r.Summary = fmt.Sprintf("verified on %d of %s, MTU %d", known, phrase.Count(len(nodes), "node"), mtu)
	switch {
	case len(r.Failures) > 0:
		r.Outcome, r.NextCommand = Failed, diagnosticCommand(Tunnel)
	case known == 0:
		r.Outcome, r.Summary = NotRun, "no agent reported drop counters: the agents are not responding"
	}
	return r
}

// tunnelBypassFailures reports the unencrypted pod packets that the node dropped between the two status reports, with
// one failure per drop cause.
func tunnelBypassFailures(before, after *agentapi.Report) []Failure {
	var all []Failure
	for _, cause := range unencryptedDropCauses() {
		if n := dropCount(after, cause) - dropCount(before, cause); n > 0 && after.Started.Equal(before.Started) {
			all = append(all, Failure{From: after.Node, Observed: fmt.Sprintf("%d packets dropped: %s", n, cause)})
		}
	}
	return all
}

func dropCount(r *agentapi.Report, cause string) int64 {
	for _, d := range r.GuardDrops {
		if d.Cause == cause {
			return int64(d.Count)
		}
	}
	return 0
}

// tunnelShortfallFailures returns a failure for each peer to which the tunnel carried fewer than want bytes between the
// two reports. It skips the comparison after a key rotation, which resets the counters.
func tunnelShortfallFailures(before, after *agentapi.Report, nodes []string, want int64) []Failure {
	var all []Failure
	for _, p := range after.Peers {
		i := slices.IndexFunc(before.Peers, func(b agentapi.Peer) bool { return b.Node == p.Node })
		if !slices.Contains(nodes, p.Node) || i < 0 || after.Keys.Generation != before.Keys.Generation {
			continue
		}
		if sent := p.TxBytes - before.Peers[i].TxBytes; sent < want {
			all = append(all, Failure{From: after.Node, To: p.Node, Observed: fmt.Sprintf("only %d of %d bytes went through the tunnel", max(0, sent), want)})
		}
	}
	return all
}

// checkPodsToNodes checks that each agent has routed its pods' connections to the other nodes' IPs into the tunnel.
// A pair encrypts only if both agents are configured to, and only in the IP families that both nodes have. Any other
// pair makes the result NotRun instead of Failed.
func checkPodsToNodes(agents []Agent, nodes []string, haveSameFamilies func(a, b string) bool) Result {
	r := Result{Check: PodsToNodes, Title: "pod traffic to node IPs is encrypted", Outcome: Passed}
	agents = slices.DeleteFunc(slices.Clone(agents), func(a Agent) bool { return a.Report == nil || !slices.Contains(nodes, a.Node) })
	configured := map[string]bool{}
	for _, a := range agents {
		configured[a.Node] = a.Report.EncryptPodsToNodes
	}
	verified, disabled, mixed := 0, 0, 0
	for _, a := range agents {
		for _, p := range a.Report.Peers {
			peerIsConfigured, peerHasReported := configured[p.Node]
			switch {
			case !peerHasReported:
			case p.PodsToNodeEncrypted:
				verified++
			case !configured[a.Node] || !peerIsConfigured:
				disabled++
			case !haveSameFamilies(a.Node, p.Node):
				mixed++
			default:
				r.Failures = append(r.Failures, Failure{From: a.Node, To: p.Node, Observed: "the pods' route to its IP is outside the tunnel"})
			}
		}
	}
	pairs := len(nodes) * (len(nodes) - 1)
	r.Summary = fmt.Sprintf("verified %d of %d routes", verified, pairs)
	switch {
	case len(r.Failures) > 0:
		r.Outcome, r.NextCommand = Failed, diagnosticCommand(PodsToNodes)
	case disabled > 0:
		r.Outcome, r.Summary = NotRun, fmt.Sprintf("not encrypted on %d of %d routes: encryptPodsToNodes is off", disabled, pairs)
	case mixed > 0:
		r.Outcome, r.Summary = NotRun, fmt.Sprintf("not encrypted on %d of %d routes: the two nodes have different IP families", mixed, pairs)
	case verified < pairs:
		r.Outcome, r.Summary = NotRun, r.Summary+": no agent reported the others"
	}
	return r
}

// checkNodeTraffic checks that each node's kernel routes the other nodes' IPs into the tunnel. The check applies if any
// agent has encryptNodes set.
func checkNodeTraffic(agents []Agent, nodes []string) (r Result, applies bool) {
	r = Result{Check: NodeTraffic, Title: "traffic to node IPs is encrypted", Outcome: Passed}
	routes := 0
	for _, a := range agents {
		if a.Report == nil || !slices.Contains(nodes, a.Node) {
			continue
		}
		applies = applies || a.Report.EncryptNodes
		for _, p := range a.Report.Peers {
			if routes++; !p.NodeTrafficEncrypted {
				r.Failures = append(r.Failures, Failure{From: a.Node, To: p.Node, Observed: "the route to its IP is outside the tunnel"})
			}
		}
	}
	if r.Summary = "verified the routes to " + phrase.Count(routes, "peer"); len(r.Failures) > 0 {
		r.Outcome, r.NextCommand = Failed, diagnosticCommand(NodeTraffic)
	}
	return r, applies && routes > 0
}
