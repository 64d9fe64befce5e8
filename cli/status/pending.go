package status

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/phrase"
)

// CheckKind is the part of a node that a PendingCheck concerns.
type CheckKind int

// The kinds of checks.
const (
	AgentCheck CheckKind = iota
	NodeCheck
	TunnelCheck
	GossipCheck
)

// PendingCheck is something that has not been seen to work on a node. Unlike a Problem, it has no grace period and
// needs no known cause, so a command can wait until there is none.
type PendingCheck struct {
	Kind CheckKind
	Node string
	// Peer is the other end of a tunnel or of gossip. It is empty if a summary does not name that node.
	Peer   string
	Detail string
	// Advice is for a check that has outlasted a wait. In a healthy installation, checks are pending for a moment too.
	Advice string
}

// PendingChecks returns what is missing until the nodes are ready, and each has a confirmed tunnel and gossip with all
// of peers.
func PendingChecks(nodes []cluster.NodeStatus, peers []string) (pending []PendingCheck) {
	for _, n := range nodes {
		switch {
		case n.Report == nil:
			pending = append(pending, PendingCheck{Kind: AgentCheck, Node: n.Node, Detail: "the agent does not respond: " + n.Error})
		case !n.Report.Ready:
			pending = append(pending, PendingCheck{Kind: AgentCheck, Node: n.Node, Detail: "the agent is not ready: " + strings.Join(n.Report.Reasons, "; ")})
		default:
			if n.NetworkError != "" {
				pending = append(pending, PendingCheck{
					Kind: NodeCheck, Node: n.Node, Detail: "the Node is NotReady: " + n.NetworkError,
					Advice: "Check that the container runtime reads cni.confDir.",
				})
			}
			pending = append(pending, pendingMeshChecks(*n.Report, peers)...)
		}
	}
	return pending
}

func pendingMeshChecks(r agentapi.Report, peers []string) (pending []PendingCheck) {
	// A full report lists all nodes, and a summary only those that are unhealthy or unconfirmed.
	totals := r.Totals()
	listed, alive, confirmed := map[string]bool{}, map[string]bool{}, map[string]bool{}
	for _, node := range totals.UnconfirmedPeers {
		listed[node] = true
	}
	for _, m := range r.Members {
		listed[m.Node], alive[m.Node] = true, m.State == agentapi.Alive
	}
	for _, path := range r.TunnelPaths {
		confirmed[path.Node] = path.Confirmed()
	}
	const noTunnel = "no response through the tunnel from"
	presumed := 0
	for _, peer := range peers {
		switch {
		case peer == r.Node:
		case r.Summary != nil && !listed[peer]:
			presumed++
		case !confirmed[peer]:
			pending = append(pending, PendingCheck{Kind: TunnelCheck, Node: r.Node, Peer: peer, Detail: noTunnel})
		case !alive[peer]:
			pending = append(pending, PendingCheck{Kind: GossipCheck, Node: r.Node, Peer: peer, Detail: "no gossip with"})
		}
	}
	if totals.Confirmed < presumed {
		pending = append(pending, PendingCheck{Kind: TunnelCheck, Node: r.Node, Detail: fmt.Sprintf("%s %d more nodes", noTunnel, presumed-totals.Confirmed)})
	}
	return pending
}

// DescribePending returns a few lines that summarize the checks. Nodes with the same pending checks share a line.
func DescribePending(pending []PendingCheck) []string {
	const maxLines = 5
	type nodeDetail struct{ node, detail string }
	peers, nodes := map[nodeDetail][]string{}, map[string][]string{}
	for _, check := range pending {
		key := nodeDetail{check.Node, check.Detail}
		peers[key] = append(peers[key], check.Peer)
	}
	for key, names := range peers {
		text := phrase.OneLine(strings.TrimSpace(key.detail + " " + output.Abbreviate(names)))
		nodes[text] = append(nodes[text], key.node)
	}
	var lines []string
	for _, text := range slices.Sorted(maps.Keys(nodes)) {
		slices.Sort(nodes[text])
		lines = append(lines, output.Abbreviate(nodes[text])+": "+text)
	}
	slices.Sort(lines)
	return phrase.Shorten(lines, maxLines, "and %d more")
}
