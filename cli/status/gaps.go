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

// GapKind is the part of a node that a Gap concerns.
type GapKind int

// The kinds of gaps.
const (
	AgentGap GapKind = iota
	NodeGap
	TunnelGap
	GossipGap
)

// Gap is something that has not been seen to work on a node. Unlike a Problem, it has no grace period and needs no
// known cause, so a command can wait until there is none.
type Gap struct {
	Kind GapKind
	Node string
	// Peer is the other end of a tunnel or of gossip. It is empty if a summary does not name that node.
	Peer   string
	Detail string
	// Advice is for a gap that has outlasted a wait. A healthy installation has the same gaps for a moment.
	Advice string
}

// Gaps returns what is missing until the nodes are ready, and each has a confirmed tunnel and gossip with all of peers.
func Gaps(nodes []cluster.NodeStatus, peers []string) (gaps []Gap) {
	for _, n := range nodes {
		switch {
		case n.Report == nil:
			gaps = append(gaps, Gap{Kind: AgentGap, Node: n.Node, Detail: "the agent does not respond: " + n.Error})
		case !n.Report.Ready:
			gaps = append(gaps, Gap{Kind: AgentGap, Node: n.Node, Detail: "the agent is not ready: " + strings.Join(n.Report.Reasons, "; ")})
		default:
			if n.NetworkError != "" {
				gaps = append(gaps, Gap{
					Kind: NodeGap, Node: n.Node, Detail: "the Node is NotReady: " + n.NetworkError,
					Advice: "Check that the container runtime reads cni.confDir.",
				})
			}
			gaps = append(gaps, meshGaps(*n.Report, peers)...)
		}
	}
	return gaps
}

func meshGaps(r agentapi.Report, peers []string) (gaps []Gap) {
	// A full report lists all nodes, and a summary only those that are unhealthy or unconfirmed.
	totals := r.Totals()
	listed, alive, confirmed := map[string]bool{}, map[string]bool{}, map[string]bool{}
	for _, node := range totals.Unconfirmed {
		listed[node] = true
	}
	for _, m := range r.Members {
		listed[m.Node], alive[m.Node] = true, m.State == agentapi.Alive
	}
	for _, w := range r.Ways {
		confirmed[w.Node] = w.Confirmed()
	}
	const noTunnel = "no response through the tunnel from"
	presumed := 0
	for _, peer := range peers {
		switch {
		case peer == r.Node:
		case r.Summary != nil && !listed[peer]:
			presumed++
		case !confirmed[peer]:
			gaps = append(gaps, Gap{Kind: TunnelGap, Node: r.Node, Peer: peer, Detail: noTunnel})
		case !alive[peer]:
			gaps = append(gaps, Gap{Kind: GossipGap, Node: r.Node, Peer: peer, Detail: "no gossip with"})
		}
	}
	if totals.Confirmed < presumed {
		gaps = append(gaps, Gap{Kind: TunnelGap, Node: r.Node, Detail: fmt.Sprintf("%s %d more nodes", noTunnel, presumed-totals.Confirmed)})
	}
	return gaps
}

// DescribeGaps returns a few lines that summarize the gaps. Nodes with the same gaps share a line.
func DescribeGaps(gaps []Gap) []string {
	const maxLines = 5
	type nodeDetail struct{ node, detail string }
	peers, nodes := map[nodeDetail][]string{}, map[string][]string{}
	for _, g := range gaps {
		key := nodeDetail{g.Node, g.Detail}
		peers[key] = append(peers[key], g.Peer)
	}
	for key, names := range peers {
		text := output.OneLine(strings.TrimSpace(key.detail + " " + output.Abbreviate(names)))
		nodes[text] = append(nodes[text], key.node)
	}
	var lines []string
	for _, text := range slices.Sorted(maps.Keys(nodes)) {
		slices.Sort(nodes[text])
		lines = append(lines, output.Abbreviate(nodes[text])+": "+text)
	}
	slices.Sort(lines)
	if len(lines) > maxLines {
		return append(lines[:maxLines], phrase.AndMore("", len(lines)-maxLines))
	}
	return lines
}
