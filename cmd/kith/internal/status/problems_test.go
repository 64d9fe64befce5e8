package status

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/cmd/kith/internal/cluster"
)

// TestFaultsAreListedOnceWithSeverity varies what n1 and n2 report about n3. It checks that each fault is listed once,
// and that only errors make the cluster unhealthy.
func TestFaultsAreListedOnceWithSeverity(t *testing.T) {
	now := time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC)
	diagnose := func(r *agentapi.Report, code agentapi.Code, severity agentapi.Severity) {
		p := agentapi.Problem{Code: code, Severity: severity, Object: "node n3", Detail: "detail"}
		r.Diagnostics, r.Problems = []agentapi.Problem{p}, []string{p.String()}
	}
	for _, tt := range []struct {
		name, want string
		change     func(*agentapi.Report)
	}{
		{"healthy", "", func(*agentapi.Report) {}},
		{"warning", "warning ClaimRejected", func(r *agentapi.Report) { diagnose(r, agentapi.CodeClaimRejected, agentapi.SeverityWarning) }},
		{"older agent", "warning Unclassified", func(r *agentapi.Report) { r.Problems = []string{"text", "text"} }},
		{"not ready", "error AgentNotReady", func(r *agentapi.Report) { r.Ready = false }},
		{"blocked gossip", "error GossipPortBlocked", func(r *agentapi.Report) {
			r.Members[0].State = agentapi.Dead
			diagnose(r, agentapi.CodeGossipPortBlocked, agentapi.SeverityError)
		}},
		{"blocked gossip, older agent", "error GossipMemberDown", func(r *agentapi.Report) { r.Members[0].State = agentapi.Unknown }},
		{"joining", "warning GossipMemberDown", func(r *agentapi.Report) {
			r.Members[0].State = agentapi.Unknown
			r.Started = now
			r.Peers = nil
		}},
		{"suspect", "warning GossipMemberDown", func(r *agentapi.Report) { r.Members[0].State = agentapi.Suspect }},
		{"no tunnel", "error TunnelMissing", func(r *agentapi.Report) { r.Peers = nil }},
		{"partition", "error PeersSilent", func(r *agentapi.Report) {
			r.Members[0].State, r.Ways[0].SilentSince = agentapi.Dead, now.Add(-time.Minute)
		}},
		{"brief silence, slow clock", "", func(r *agentapi.Report) {
			r.Audit.Clock = now.Add(-time.Hour)
			r.Ways[0].SilentSince = r.Audit.Clock.Add(-time.Second)
		}},
	} {
		nodes := []cluster.NodeStatus{{Node: "n3", Report: new(healthyReport("n3"))}}
		for _, name := range []string{"n1", "n2"} {
			r := healthyReport(name)
			r.Members = []agentapi.Member{{Node: "n3", State: agentapi.Alive}}
			r.Peers = []agentapi.Peer{{Node: "n3"}}
			r.Ways = []agentapi.Way{{Node: "n3"}}
			tt.change(&r)
			nodes = append(nodes, cluster.NodeStatus{Node: name, Report: &r})
		}
		c, got := New(nodes, now), ""
		for _, p := range c.Problems {
			got += fmt.Sprintf("%s %s", p.Severity, p.Code)
			if !slices.Equal(p.Nodes, []string{"n1", "n2"}) {
				t.Errorf("%s: seen on %v", tt.name, p.Nodes)
			}
		}
		if got != tt.want || c.Healthy == strings.HasPrefix(tt.want, "error") {
			t.Errorf("%s: got %q, healthy %t; want %q", tt.name, got, c.Healthy, tt.want)
		}
	}
}

func TestKubeletNetworkErrorMakesClusterUnhealthyAfterGracePeriod(t *testing.T) {
	now := time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC)
	for age, wantHealthy := range map[time.Duration]bool{time.Hour: false, time.Second: true} {
		r := healthyReport("n1")
		r.Started = now.Add(-age)
		r.Members = nil
		r.Peers = nil
		r.Ways = nil
		c := New([]cluster.NodeStatus{{Node: "n1", Report: &r, NetworkError: "NetworkReady=false"}}, now)
		if c.Healthy != wantHealthy {
			t.Errorf("agent started %s ago: got healthy %t with %v, want %t", age, c.Healthy, c.Problems, wantHealthy)
		}
	}
}
