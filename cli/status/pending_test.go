package status

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/agentapi"
)

// reportWithPeers returns the report of node "self", which has a working tunnel and gossip with each of the peers.
func reportWithPeers(peers []string) agentapi.Report {
	r := agentapi.Report{Node: "self", Ready: true}
	for _, node := range peers {
		r.Members = append(r.Members, agentapi.Member{Node: node, State: agentapi.Alive})
		r.Peers = append(r.Peers, agentapi.Peer{Node: node, LastHandshake: time.Unix(1, 0)})
		r.TunnelPaths = append(r.TunnelPaths, agentapi.TunnelPath{Node: node, RoundTrip: time.Millisecond})
	}
	return r
}

func TestGapsNeedEvidenceFromEachPeer(t *testing.T) {
	peers := []string{"a", "b"}
	for _, tt := range []struct {
		name   string
		change func(*agentapi.Report)
		want   string
	}{
		{"healthy", func(*agentapi.Report) {}, ""},
		{"no probe reply yet", func(r *agentapi.Report) { r.TunnelPaths[0].RoundTrip = 0 }, "self: no response through the tunnel from a"},
		{"silent", func(r *agentapi.Report) { r.TunnelPaths[1].SilentSince = time.Unix(1, 0) }, "self: no response through the tunnel from b"},
		{"no gossip", func(r *agentapi.Report) { r.Members[0].State = agentapi.Unknown }, "self: no gossip with a"},
		{"unknown node", func(r *agentapi.Report) { *r = reportWithPeers(peers[:1]) }, "self: no response through the tunnel from"},
		{"not ready", func(r *agentapi.Report) { r.Ready, r.Reasons = false, []string{"a\nb"} }, `self: the agent is not ready: a\nb`},
	} {
		full := reportWithPeers(peers)
		tt.change(&full)
		for _, r := range []agentapi.Report{full, full.Summarize()} {
			got := strings.Join(DescribePending(PendingChecks([]cluster.NodeStatus{{Node: "self", Report: &r}}, []string{"a", "b", "self"})), "\n")
			if !strings.HasPrefix(got, tt.want) || (got == "") != (tt.want == "") {
				t.Errorf("%s, summary %t: got %q, want %q", tt.name, r.Summary != nil, got, tt.want)
			}
		}
	}
}

// TestDeadNodesInSummaryDoNotHideGap checks a summary whose list of unconfirmed peers has room only for dead nodes.
func TestDeadNodesInSummaryDoNotHideGap(t *testing.T) {
	var names []string
	for i := range 40 {
		names = append(names, fmt.Sprintf("n%02d", i))
	}
	r := reportWithPeers(names)
	for i := range 21 {
		r.TunnelPaths[i].RoundTrip = 0
	}
	r = r.Summarize()
	nodes := []cluster.NodeStatus{{Node: "self", Report: &r}}
	if got := PendingChecks(nodes, names[21:]); len(got) != 0 {
		t.Errorf("got %v, want no gap among the confirmed nodes", got)
	}
	if got, want := DescribePending(PendingChecks(nodes, names[20:])), []string{"self: no response through the tunnel from 1 more nodes"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
