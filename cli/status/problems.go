package status

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/internal/problems"
)

// joinGracePeriod is how long a new agent may take to join gossip and set up its tunnels.
const joinGracePeriod = 30 * time.Second

// Problem is a problem together with the names of all nodes that report it.
type Problem struct {
	agentapi.Problem
	Nodes []string `json:"nodes"`
}

// observation is a problem and the name of one node on which it was seen.
type observation struct {
	agentapi.Problem
	observer string
}

// collectProblems returns each distinct problem of the nodes once, errors first.
func collectProblems(nodes []cluster.NodeStatus) []Problem {
	joined, ready := map[string]bool{}, map[string]bool{}
	for _, n := range nodes {
		ready[n.Node] = n.Ready()
		joined[n.Node] = n.Ready() && n.Report.Audit.Clock.Sub(n.Report.Started) >= joinGracePeriod
	}
	seen := slices.Concat(missingEgressGateways(nodes), unusedEgressGateways(nodes), missingPodCIDRFamilies(nodes))
	for _, n := range nodes {
		found := slices.Concat(agentProblems(n), kubeletProblems(n, joined), peerProblems(n.Report, joined))
		for _, p := range append(found, unconfirmedTunnels(n.Report, ready, found)...) {
			seen = append(seen, observation{p, n.Node})
		}
	}
	distinct := map[agentapi.Problem]Problem{}
	for _, o := range replaceSymptomsWithCauses(nodes, seen) {
		distinct[o.Problem] = Problem{o.Problem, append(distinct[o.Problem].Nodes, o.observer)}
	}
	all := []Problem{}
	for _, p := range distinct {
		slices.Sort(p.Nodes)
		all = append(all, Problem{p.Problem, slices.Compact(p.Nodes)})
	}
	slices.SortFunc(all, func(a, b Problem) int {
		return cmp.Or(cmp.Compare(a.Severity, b.Severity), cmp.Compare(a.Code, b.Code), cmp.Compare(a.String(), b.String()))
	})
	return all
}

func agentProblems(n cluster.NodeStatus) []agentapi.Problem {
	if n.Report == nil {
		return unavailableAgentProblems(n)
	}
	r := n.Report
	all := slices.Clone(r.Diagnostics)
	if !r.Ready {
		all = append(all, problems.WithDefaults(agentapi.Problem{
			Code: problems.CodeAgentNotReady, Cause: r.NotReadyCause, Detail: "the agent is not ready: " + strings.Join(r.Reasons, "; "),
		}))
	}
	if r.Apply.Error != "" {
		all = append(all, problems.WithDefaults(agentapi.Problem{
			Code: problems.CodeRulesNotApplied, Detail: "the last nftables update failed: " + r.Apply.Error,
		}))
	}
	if r.Summary != nil && r.Summary.Truncated {
		all = append(all, problems.WithDefaults(agentapi.Problem{
			Code:   problems.CodeProblemsOmitted,
			Detail: fmt.Sprintf("the summary reached its size limit, or its limit of %d other nodes with problems", agentapi.MaxSummaryPeers),
		}))
	}
	for _, node := range r.Keys.WaitsFor {
		all = append(all, problems.WithDefaults(agentapi.Problem{
			Code:   problems.CodeKeyRotationWaiting,
			Object: "node " + node,
			Detail: "WireGuard key rotation is waiting for it",
		}))
	}
	return all
}

// unavailableAgentProblems returns the problems of a node without a current report.
func unavailableAgentProblems(n cluster.NodeStatus) []agentapi.Problem {
	p := agentapi.Problem{Code: problems.CodeAgentUnavailable, Detail: n.Node + " is not responding: " + n.Error}
	switch {
	case n.CreationFailure != nil:
		p.Detail += fmt.Sprintf("; at %s, the DaemonSet controller reported: %s",
			n.CreationFailure.LastTimestamp.UTC().Format(time.RFC3339), phrase.OneLine(n.CreationFailure.Message))
		p.Remedy = "Exempt Kith's pods from the webhook, quota or policy that rejects them. The controller retries within 17 minutes, or at once if you annotate the DaemonSet."
	case isUnreachable(n):
		p.Remedy = "Its kubelet has stopped posting its status too. " + problems.Of(problems.CodeNodeUnreachable).Remedy
	case n.PodMissing:
		p.Remedy = "Run kubectl describe on that DaemonSet, and check that kube-controller-manager and kube-scheduler are running."
	case n.ImageMissing:
		p.Remedy = cluster.MissingImageRemedy
	case n.Exited:
		p.Remedy = "Read that container's log with kubectl logs. If it rejects the configuration, correct that with the tool that you installed with."
	}
	all := []agentapi.Problem{problems.WithDefaults(p)}
	if n.LastPublished != nil {
		for _, p := range agentProblems(cluster.NodeStatus{Node: n.Node, Report: n.LastPublished}) {
			p.Detail += " (as last published; this may be outdated)"
			all = append(all, p)
		}
	}
	return all
}

func isUnreachable(n cluster.NodeStatus) bool {
	return n.Object != nil && cluster.NodeUnreachable(n.Object)
}

// kubeletProblems returns a problem if the kubelet cannot start pods although the node's agent is ready. The agent
// cannot detect this itself, because no CNI request reaches it.
func kubeletProblems(n cluster.NodeStatus, joined map[string]bool) []agentapi.Problem {
	var p agentapi.Problem
	switch {
	case !n.Ready():
		return nil
	case isUnreachable(n):
		p.Code, p.Detail = problems.CodeNodeUnreachable, "the agent is running, but the kubelet has stopped posting the Node's status"
	case n.NetworkError != "":
		p.Code, p.Detail = problems.CodeNodeNetworkNotReady, "the kubelet reports: "+n.NetworkError
		if !joined[n.Node] {
			p.Cause, p.Detail = agentapi.CauseUnconfirmed, "the agent has just started, and the kubelet still reports: "+n.NetworkError
			p.Remedy = "Run kith status --wait."
		}
	case n.SandboxFailure != nil:
		e := n.SandboxFailure
		p.Code, p.Object = problems.CodeCNIPluginNotCalled, "pod "+e.InvolvedObject.Namespace+"/"+e.InvolvedObject.Name
		p.Detail = "the kubelet reports: " + e.Message
		if e.LastTimestamp.Time.Before(n.Report.Started) {
			p.Cause, p.Detail = agentapi.CauseUnconfirmed, "it is still waiting, and before the agent started, the kubelet reported: "+e.Message
		}
	default:
		return nil
	}
	return []agentapi.Problem{problems.WithDefaults(p)}
}

// unconfirmedTunnels returns a problem for each running peer that has never answered a probe, unless found has an error
// about it. ready has an entry for each node that was queried.
func unconfirmedTunnels(r *agentapi.Report, ready map[string]bool, found []agentapi.Problem) (all []agentapi.Problem) {
	if r == nil || !r.Ready {
		return nil
	}
	for _, peer := range r.Totals().UnconfirmedPeers {
		running, queried := ready[peer]
		if !queried {
			running = !slices.ContainsFunc(r.Members, func(m agentapi.Member) bool { return m.Node == peer && m.State != agentapi.Alive })
		}
		hasResponded := slices.ContainsFunc(r.TunnelPaths, func(w agentapi.TunnelPath) bool { return w.Node == peer && w.RoundTrip > 0 })
		hasError := slices.ContainsFunc(found, func(p agentapi.Problem) bool {
			about, isNode := p.NodeName()
			return isNode && about == peer && problems.IsNetworkError(p)
		})
		if running && !hasResponded && !hasError {
			all = append(all, problems.WithDefaults(agentapi.Problem{
				Code: problems.CodeTunnelUnconfirmed, Object: "node " + peer, Detail: "it has not answered a probe through the WireGuard tunnel yet",
			}))
		}
	}
	return all
}

// peerProblems derives problems from a node's tunnels and gossip members, such as a missing tunnel to a peer whose
// agent is ready. It skips peers about which the agent has already reported an error.
func peerProblems(r *agentapi.Report, joined map[string]bool) (all []agentapi.Problem) {
	if r == nil {
		return nil
	}
	explained, hasTunnel := map[string]bool{}, map[string]bool{}
	for _, d := range r.Diagnostics {
		explained[d.Object] = explained[d.Object] || problems.IsNetworkError(d)
	}
	for _, peer := range r.Peers {
		hasTunnel[peer.Node] = true
	}
	for _, path := range pairsFrom(*r) {
		p := agentapi.Problem{Object: "node " + path.To}
		bothUp := joined[r.Node] && joined[path.To]
		unresponsive := path.Probes != nil && !path.Probes.SilentSince.IsZero() &&
			r.Audit.Clock.Sub(path.Probes.SilentSince) >= problems.Of(agentapi.CodePeersSilent).Grace
		switch {
		case explained[p.Object]:
			continue
		case bothUp && !hasTunnel[path.To]:
			p.Code, p.Detail = problems.CodeTunnelMissing, "its agent is ready, but there is no WireGuard tunnel to it"
		case unresponsive && (bothUp || path.Gossip == agentapi.Alive):
			p.Code, p.Detail = agentapi.CodePeersSilent, "its agent is running, but does not respond through the WireGuard tunnel"
		case path.Gossip != agentapi.Alive:
			p.Code, p.Detail = problems.CodeGossipMemberDown, "its gossip state is "+string(path.Gossip)
			if !bothUp || path.Gossip == agentapi.Suspect {
				p.Cause = agentapi.CauseUnconfirmed
			}
		default:
			continue
		}
		all = append(all, problems.WithDefaults(p))
	}
	return all
}

// maxPrintedPerCode keeps a problem that concerns hundreds of nodes from hiding the others.
const maxPrintedPerCode = 10

// PrintProblems writes each problem with its nodes, effect and remedy. The problems must be sorted by severity and
// code. Beyond maxPrintedPerCode of one kind, it only counts them.
func PrintProblems(w io.Writer, all []Problem) {
	for len(all) > 0 {
		first, n := all[0], 1
		for n < len(all) && all[n].Severity == first.Severity && all[n].Code == first.Code {
			n++
		}
		for _, p := range all[:min(n, maxPrintedPerCode)] {
			printProblem(w, p)
		}
		if n > maxPrintedPerCode {
			fmt.Fprintln(w)
			printLine(w, "%s %s: %d more; kith status -o json lists all", first.Severity, first.Code, n-maxPrintedPerCode)
		}
		all = all[n:]
	}
}

func printProblem(w io.Writer, p Problem) {
	fmt.Fprintln(w)
	printLine(w, "%s %s: %s", p.Severity, p.Code, agentapi.Problem{Object: p.Object, Detail: p.Detail})
	if len(p.Nodes) > 0 {
		printLine(w, "  Seen on: %s", output.Abbreviate(p.Nodes))
	}
	if p.Effect != "" {
		printLine(w, "  Effect:  %s", p.Effect)
	}
	if p.Remedy != "" {
		printLine(w, "  Remedy:  %s", p.Remedy)
	}
}
