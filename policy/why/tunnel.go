package why

import (
	"fmt"
	"slices"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy"
)

// usesTunnel reports whether the destination is in another node's pod CIDR, which is always reached through the mesh.
func (c *connectionPath) usesTunnel() bool {
	meshAddress := slices.ContainsFunc(c.cluster.Nodes, func(n policy.Node) bool { return slices.Contains(n.MeshIPs, c.to.address) })
	return c.sendingNode != "" && c.to.node != "" && c.sendingNode != c.to.node && (meshAddress || c.to.pod != nil && !c.to.pod.HostNetwork)
}

// tunnelHops returns a hop for each tunnel on the path. With node encryption, a NodePort of a third node needs two.
func (c *connectionPath) tunnelHops(agents agentResponses) (all []Hop) {
	for i := 1; i < len(agents.requests); i++ {
		from, to, sender, isLast := agents.requests[i-1].Node, agents.requests[i].Node, agents.byIndex(i-1), i == len(agents.requests)-1
		encrypted := sender.NodeTrace != nil && sender.NodeTrace.Encrypted != nil && *sender.NodeTrace.Encrypted
		if from == to || !encrypted && !(isLast && c.usesTunnel()) {
			continue
		}
		pings := sender.checksOfKind(agentapi.CheckTunnel)
		if isLast { // an earlier receiver's check is about the next tunnel
			pings = slices.Concat(pings, agents.last().checksOfKind(agentapi.CheckTunnel))
		}
		all = append(all, agents.tunnelHop(from, to, choosePing(pings)))
	}
	return all
}

// tunnelHop returns the hop for the WireGuard tunnel between two nodes. It uses the sending node's status, or the
// receiving node's if the sender's is unavailable.
//
// It combines two signals, each unreliable alone. The agents' periodic probes lag by seconds, and also fail when the
// tunnel works but the other agent is down. A ping that the sender makes for this trace is current, but may be lost.
// The tunnel is therefore reported as down only if both fail.
func (r agentResponses) tunnelHop(from, to string, ping agentapi.Check) Hop {
	hop := Hop{Kind: HopTunnel, Node: from, Verdict: Passes}
	if ping.Result != "" {
		hop.Checks = []agentapi.Check{ping}
	}
	report := r.byNode(from).Report
	if report == nil {
		from, to, report = to, from, r.byNode(to).Report
	}
	if report == nil {
		hop.Summary = fmt.Sprintf("%s → %s was not checked: no status from either agent", to, from)
		hop.markUnclear(hop.Summary)
		return hop
	}
	if slices.ContainsFunc(report.Diagnostics, func(p agentapi.Problem) bool {
		about, isNode := p.NodeName()
		return p.Code == agentapi.CodeMigrationUnencrypted && isNode && about == to
	}) {
		hop.Summary = fmt.Sprintf("%s still uses the previous CNI plugin, whose network was not checked", to)
		hop.markUnclear(hop.Summary)
		return hop
	}
	probes, configured := hop.describeTunnel(report, from+" → "+to, to, r.now)
	silent := !probes.SilentSince.IsZero()
	silence := fmt.Sprintf("%s has had no response from %s through the tunnel for %s%s", from, to, r.now.Sub(probes.SilentSince).Round(time.Second), r.nodeConditionsSuffix(to))
	switch {
	case ping.Result == agentapi.CheckPassed:
		hop.addNote("verified: %s", ping.Detail)
		return hop
	case !configured:
		hop.markBlocked(fmt.Sprintf("%s has no tunnel to %s", from, to))
	case silent && ping.Result == agentapi.CheckFailed:
		hop.markBlocked(silence)
	case silent:
		hop.markUnclear(silence)
	case ping.Result == agentapi.CheckFailed:
		hop.markUnclear(ping.Detail)
	case probes.RoundTrip == 0:
		hop.markUnclear(hop.addNote("%s has not probed the tunnel to %s yet", from, to))
	}
	if ping.Detail != "" {
		hop.addNote("%s", ping.Detail)
	}
	for _, problem := range report.Diagnostics {
		if about, isNode := problem.NodeName(); isNode && about == to {
			hop.addNote("%s", problem)
		}
	}
	return hop
}

// choosePing returns the result of the sender's ping through the tunnel. If the ping did not succeed and the receiver
// also reports a tunnel check (it does if it blocks pings), the receiver's check is returned instead.
func choosePing(checks []agentapi.Check) (result agentapi.Check) {
	for _, c := range checks {
		if result.Result != agentapi.CheckPassed {
			result = c
		}
	}
	return result
}

// describeTunnel sets the hop's summary from what the report r says about a WireGuard peer. It returns the statistics
// of the periodic probes to the peer, and whether the peer is configured.
func (hop *Hop) describeTunnel(r *agentapi.Report, label, peer string, now time.Time) (path agentapi.TunnelPath, configured bool) {
	i := slices.IndexFunc(r.Peers, func(p agentapi.Peer) bool { return p.Node == peer })
	if i < 0 {
		hop.Summary = label + ": the agent reports no WireGuard peer"
		return path, false
	}
	hop.Summary = fmt.Sprintf("%s on lane %d, %s", label, r.Peers[i].Lane, describeHandshake(r.Peers[i].LastHandshake, now))
	relayed := r.Peers[i].Via != ""
	if relayed {
		hop.Summary += ", relayed by " + r.Peers[i].Via
	}
	if i = slices.IndexFunc(r.TunnelPaths, func(path agentapi.TunnelPath) bool { return path.Node == peer }); i < 0 {
		return path, true
	}
	if path = r.TunnelPaths[i]; !path.SilentSince.IsZero() {
		hop.Summary += fmt.Sprintf(", no probe response for %s", now.Sub(path.SilentSince).Round(time.Second))
		return path, true
	}
	hop.Summary += fmt.Sprintf(", round trip %s, loss %.0f%%", path.RoundTrip.Round(10*time.Microsecond), 100*path.Loss)
	if path.MTU > 0 {
		hop.Summary += fmt.Sprintf(", MTU %d", path.MTU)
	}
	if path.MTU > 0 && path.MTU < r.Device.MTU && !relayed {
		hop.addNote("the path MTU is below the interface MTU of %d: the network between the nodes drops larger packets, or did in the last five minutes", r.Device.MTU)
	}
	return path, true
}

func describeHandshake(at, now time.Time) string {
	if at.IsZero() {
		return "no handshake yet"
	}
	return fmt.Sprintf("last handshake %s ago", now.Sub(at).Round(time.Second))
}
