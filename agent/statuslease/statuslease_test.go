package statuslease

import (
	"testing"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
)

func TestOnlyHealthChangesCauseWrites(t *testing.T) {
	key := func(change func(*agentapi.Report)) string {
		r := agentapi.Report{
			Node: "n1", Ready: true, Peers: []agentapi.Peer{{Node: "n2"}}, TunnelPaths: []agentapi.TunnelPath{{Node: "n2", RoundTrip: 1}},
			Diagnostics: []agentapi.Problem{{Code: "A", Detail: "1 time"}, {Code: "B"}},
		}
		change(&r)
		return healthKey(r.Summarize())
	}
	unchanged := key(func(*agentapi.Report) {})
	for name, tt := range map[string]struct {
		change    func(*agentapi.Report)
		wantWrite bool
	}{
		"clock":         {func(r *agentapi.Report) { r.Audit.Clock = time.Now() }, false},
		"pods":          {func(r *agentapi.Report) { r.Attachments, r.Identities = 5, 5 }, false},
		"measurements":  {func(r *agentapi.Report) { r.TunnelPaths[0].RoundTrip, r.TunnelPaths[0].Loss = 9, 0.1 }, false},
		"counter":       {func(r *agentapi.Report) { r.Diagnostics[0].Detail = "2 times" }, false},
		"order":         {func(r *agentapi.Report) { r.Diagnostics[0].Code, r.Diagnostics[1].Code = "B", "A" }, false},
		"readiness":     {func(r *agentapi.Report) { r.Ready = false }, true},
		"silent peer":   {func(r *agentapi.Report) { r.TunnelPaths[0].SilentSince = time.Now() }, true},
		"unprobed peer": {func(r *agentapi.Report) { r.TunnelPaths[0].RoundTrip = 0 }, true},
		"problem":       {func(r *agentapi.Report) { r.Diagnostics = r.Diagnostics[1:] }, true},
	} {
		if got := key(tt.change) != unchanged; got != tt.wantWrite {
			t.Errorf("%s: got a write: %t, want %t", name, got, tt.wantWrite)
		}
	}
}

func TestClusterWideWriteRateIsIndependentOfNodeCount(t *testing.T) {
	for _, nodes := range []int{0, 1, 25, 1000, 5000} {
		if rate := float64(nodes) / checkInterval(nodes).Seconds(); rate > 5 {
			t.Errorf("%d nodes: got %.1f writes per second, want at most 5", nodes, rate)
		}
	}
}
