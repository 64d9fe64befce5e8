package status

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
)

// TestFaultsAreListedOnceWithSeverity varies what n1 and n2 report about n3. It checks that each fault is listed once,
// and that warnings do not make the cluster unhealthy.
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
		{"not ready", "error AgentNotReady", func(r *agentapi.Report) { r.Ready = false }},
		{"blocked gossip", "error GossipPortBlocked", func(r *agentapi.Report) {
			r.Members[0].State = agentapi.Dead
			diagnose(r, agentapi.CodeGossipPortBlocked, agentapi.SeverityError)
		}},
		{"blocked gossip without a diagnostic", "error GossipMemberDown", func(r *agentapi.Report) { r.Members[0].State = agentapi.Unknown }},
		{"no probe answered yet", "unknown TunnelUnconfirmed", func(r *agentapi.Report) { r.TunnelPaths[0].RoundTrip = 0 }},
		{"joining", "unknown TunnelUnconfirmed, warning GossipMemberDown", func(r *agentapi.Report) {
			r.Members[0].State = agentapi.Unknown
			r.Started = now
			r.Peers, r.TunnelPaths = nil, nil
		}},
		{"suspect", "warning GossipMemberDown", func(r *agentapi.Report) { r.Members[0].State = agentapi.Suspect }},
		{"no tunnel", "error TunnelMissing", func(r *agentapi.Report) { r.Peers = nil }},
		{"partition", "error PeersSilent", func(r *agentapi.Report) {
			r.Members[0].State, r.TunnelPaths[0].SilentSince = agentapi.Dead, now.Add(-time.Minute)
		}},
		{"brief silence, slow clock", "", func(r *agentapi.Report) {
			r.Audit.Clock = now.Add(-time.Hour)
			r.TunnelPaths[0].SilentSince = r.Audit.Clock.Add(-time.Second)
		}},
	} {
		nodes := []cluster.NodeStatus{{Node: "n3", Report: new(healthyReport("n3"))}}
		nodes[0].Report.Audit.Clock = now
		for _, name := range []string{"n1", "n2"} {
			r := healthyReport(name)
			r.Audit.Clock = now
			r.Members = []agentapi.Member{{Node: "n3", State: agentapi.Alive}}
			r.Peers = []agentapi.Peer{{Node: "n3"}}
			r.TunnelPaths = []agentapi.TunnelPath{{Node: "n3", RoundTrip: time.Millisecond}}
			tt.change(&r)
			nodes = append(nodes, cluster.NodeStatus{Node: name, Report: &r})
		}
		c, got := New(nodes), ""
		for _, p := range c.Problems {
			got = strings.TrimPrefix(fmt.Sprintf("%s, %s %s", got, p.Severity, p.Code), ", ")
			if !slices.Equal(p.Nodes, []string{"n1", "n2"}) {
				t.Errorf("%s: seen on %v", tt.name, p.Nodes)
			}
		}
		if got != tt.want || c.Healthy != (tt.want == "" || strings.HasPrefix(tt.want, "warning")) {
			t.Errorf("%s: got %q, healthy %t; want %q", tt.name, got, c.Healthy, tt.want)
		}
	}
}

func TestNodeThatCannotStartPodsIsNeverHealthy(t *testing.T) {
	now := time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC)
	unreachable := &corev1.Node{Status: corev1.NodeStatus{Conditions: []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionUnknown}}}}
	event := &corev1.Event{LastTimestamp: metav1.NewTime(now.Add(-time.Minute))}
	for _, tt := range []struct {
		node     cluster.NodeStatus
		agentAge time.Duration
		want     string
	}{
		{cluster.NodeStatus{NetworkError: "NetworkReady=false"}, time.Hour, "error NodeNetworkNotReady"},
		{cluster.NodeStatus{NetworkError: "NetworkReady=false"}, time.Second, "unknown NodeNetworkNotReady"},
		{cluster.NodeStatus{SandboxFailure: event}, time.Hour, "error CNIPluginNotCalled"},
		{cluster.NodeStatus{SandboxFailure: event}, time.Second, "unknown CNIPluginNotCalled"},
		{cluster.NodeStatus{Object: unreachable, Published: true}, time.Hour, "error NodeUnreachable"},
	} {
		r := healthyReport("n1")
		r.Audit.Clock, r.Started = now, now.Add(-tt.agentAge)
		tt.node.Node, tt.node.Report = "n1", &r
		c := New([]cluster.NodeStatus{tt.node})
		if c.Healthy || len(c.Problems) != 1 || fmt.Sprint(c.Problems[0].Severity, " ", c.Problems[0].Code) != tt.want {
			t.Errorf("got healthy %t with %+v, want %s", c.Healthy, c.Problems, tt.want)
		}
	}
}

func TestCNIDirectoriesAreNotSuspectedRightAfterAStart(t *testing.T) {
	for agentAge, want := range map[time.Duration]bool{time.Second: false, time.Hour: true} {
		r := healthyReport("n1")
		r.Audit.Clock = time.Now()
		r.Started = r.Audit.Clock.Add(-agentAge)
		nodes := []cluster.NodeStatus{{Node: "n1", Report: &r, NetworkError: "NetworkReady=false"}}
		text := PendingChecks(nodes, nil)[0].Detail + "\n" + New(nodes).Problems[0].Remedy
		if strings.Contains(text, "cni.confDir") != want {
			t.Errorf("after %s: got %q, want advice on cni.confDir: %t", agentAge, text, want)
		}
	}
}

func TestLastPublicationIsNeverHealthyAndItsTextCannotForgeLines(t *testing.T) {
	r := healthyReport("n1")
	r.Diagnostics = []agentapi.Problem{{Code: "A", Severity: agentapi.SeverityWarning, Detail: "x\nforged", Remedy: "y\nforged"}}
	last := New([]cluster.NodeStatus{{Node: "n1", Error: "forbidden", LastPublished: &r}})
	out := printToString(last, time.Now())
	if last.Healthy || last.Ready || !strings.Contains(out, "x forged (as last published") {
		t.Errorf("got healthy %t, want an unknown node and its last problem:\n%s", last.Healthy, out)
	}
	r.Version = "v1\nforged"
	out += printToString(New([]cluster.NodeStatus{{Node: "n1", Report: &r, Published: true, ExecError: "z\nforged"}}), time.Now())
	if strings.Contains(out, "\nforged") {
		t.Errorf("a node's text starts a line:\n%s", out)
	}
}

func TestProblemOfManyNodesDoesNotHideOthers(t *testing.T) {
	var all []Problem
	for i := range 997 {
		all = append(all, Problem{Problem: agentapi.Problem{Severity: agentapi.SeverityWarning, Code: "Common", Detail: fmt.Sprint("node ", i)}})
	}
	var out strings.Builder
	PrintProblems(&out, append(all, Problem{Problem: agentapi.Problem{Severity: agentapi.SeverityWarning, Code: "Rare", Detail: "once"}}))
	got := out.String()
	if strings.Count(got, "Common: node") != maxPrintedPerCode || !strings.Contains(got, "Common: 987 more") || !strings.Contains(got, "Rare: once") {
		t.Errorf("got:\n%s\nwant ten of the common problems, the number of the rest, and the rare one", got)
	}
}

func TestRefusedPodCIDRIsNotReportedAsMissing(t *testing.T) {
	problem := func(code agentapi.Code, node string) agentapi.Problem {
		return problems.WithDefaults(agentapi.Problem{Code: code, Object: "node " + node})
	}
	missing, refused := problem(agentapi.CodePodCIDRMissing, "a"), problem(agentapi.CodePodCIDRRefused, "a")
	for name, tt := range map[string]struct {
		reported []agentapi.Problem
		want     string
	}{
		"own CIDR is refused": {[]agentapi.Problem{refused}, "error AgentNotReady, warning PodCIDRRefused"},
		"another node's CIDR is refused": {
			[]agentapi.Problem{problem(agentapi.CodePodCIDRRefused, "b"), missing},
			"error AgentNotReady, error PodCIDRMissing, warning PodCIDRRefused",
		},
	} {
		r := healthyReport("a")
		r.Ready, r.Diagnostics = false, tt.reported
		status := New([]cluster.NodeStatus{{Node: "a", Report: &r}})
		var codes []string
		for _, p := range status.Problems {
			codes = append(codes, string(p.Severity)+" "+string(p.Code))
		}
		if got := strings.Join(codes, ", "); got != tt.want || status.Healthy {
			t.Errorf("%s: got %q and healthy %t, want %q and false", name, got, status.Healthy, tt.want)
		}
	}
}
