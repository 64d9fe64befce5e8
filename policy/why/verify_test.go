package why

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
)

func (response Response) addCheck(kind agentapi.CheckKind, result agentapi.CheckResult) {
	response.NodeTrace.Checks = append(response.NodeTrace.Checks, agentapi.Check{Kind: kind, Result: result, Detail: fmt.Sprint(kind, " ", result)})
}

// clusterWithoutPolicies returns the test cluster without policies, and with two hostPorts on api-0.
func clusterWithoutPolicies() Snapshot {
	snap := shopCluster()
	snap.Cluster.Policies = nil
	snap.Pods[1].HostPorts = []HostPort{
		{Protocol: identity.TCP, Number: 81, ContainerPort: 8080},
		{Protocol: identity.TCP, Number: 82, ContainerPort: 8080, Address: netip.MustParseAddr("127.0.0.1")},
	}
	return snap
}

func mustPlan(t *testing.T, snap Snapshot, from, to string) Trace {
	t.Helper()
	trace, err := planTrace(t, snap, from, to)
	if err != nil {
		t.Fatal(err)
	}
	return trace
}

// TestTracePassesOnlyIfAllNodeChecksPass checks on every kind of path that the trace does not pass if any node's agent
// does not respond, sends no checks, or reports a failed or unknown check.
func TestTracePassesOnlyIfAllNodeChecksPass(t *testing.T) {
	results := map[agentapi.CheckResult]Verdict{
		agentapi.CheckPassed: Passes, agentapi.CheckFailed: Blocked, agentapi.CheckUnknown: Unclear, agentapi.CheckDiverted: Unclear, "future": Unclear,
	}
	for _, from := range []string{"deploy/web", "api-0", "node/n-1", "node/n-2", "203.0.113.7"} {
		for _, to := range []string{"api-0:8080", "api-1:8080", "node/n-1:30080", "node/n-2:30080", "node/n-2:81", "node/n-1:22"} {
			trace := mustPlan(t, clusterWithoutPolicies(), from, to)
			for i := range trace.Requests() {
				expect := func(want Verdict, change func(*Response)) {
					t.Helper()
					responses := healthyResponses(trace)
					change(&responses[i])
					if r := trace.Complete(responses, time.Time{}); r.Verdict != want || (r.Cause == "") != (want == Passes) {
						t.Errorf("%s → %s, answer %d is %+v: want %s\n%s", from, to, i, responses[i].NodeTrace, want, resultText(r))
					}
				}
				expect(Unclear, func(response *Response) { *response = Response{Error: "timeout"} })
				expect(Unclear, func(response *Response) { response.NodeTrace.Checks = nil })
				for _, kind := range []agentapi.CheckKind{agentapi.CheckNAT, agentapi.CheckRoute, agentapi.CheckFirewall, agentapi.CheckConntrack} {
					for result, want := range results {
						expect(want, func(response *Response) { response.addCheck(kind, result) })
					}
				}
			}
		}
	}
}

func TestAgentChecksDetermineVerdict(t *testing.T) {
	silent := func(a []Response, ping agentapi.CheckResult) {
		a[0].Report.TunnelPaths = []agentapi.TunnelPath{{Node: "n-2", SilentSince: time.Unix(1, 0)}}
		a[0].addCheck(agentapi.CheckTunnel, ping)
	}
	for _, tt := range []struct {
		modifyResponses func([]Response)
		want            Verdict
		wantText        string
	}{
		{func(a []Response) { a[1].NodeTrace.Obstacles = []string{"a rule drops port 22"} }, Passes, ""},
		{func(a []Response) { a[1].NodeTrace.Checks = nil }, Unclear, "the agent on n-2 did not check routes"},
		{func(a []Response) { a[1].NodeTrace.Listening = nil }, Unclear, "could not check whether a process listens"},
		{func(a []Response) { a[0].NodeTrace.SourcePod = "" }, Unclear, "Kith did not attach shop/web-5d9-x"},
		{func(a []Response) { a[1].NodeTrace.DestinationPod = "den/other" }, Unclear, "belongs to pod den/other"},
		{func(a []Response) { a[1].addCheck(agentapi.CheckDestination, agentapi.CheckFailed) }, Blocked, "at to"},
		{func(a []Response) {
			a[0].addCheck(agentapi.CheckSource, agentapi.CheckDiverted)
			a[1].NodeTrace.Accepted = false
		}, Unclear, "at from"},
		{func(a []Response) { a[0].addCheck(agentapi.CheckTunnel, agentapi.CheckFailed) }, Unclear, "at tunnel"},
		{func(a []Response) { silent(a, agentapi.CheckFailed) }, Blocked, "at tunnel"},
		{func(a []Response) { silent(a, agentapi.CheckPassed); a[1] = Response{} }, Unclear, "at ingress"},
		{func(a []Response) {
			silent(a, agentapi.CheckFailed)
			a[1].addCheck(agentapi.CheckTunnel, agentapi.CheckUnknown)
		}, Unclear, "at tunnel"},
		{func(a []Response) {
			a[1].Report.Diagnostics = []agentapi.Problem{{Code: "Broken", Severity: agentapi.SeverityError, Object: "pod shop/api-0"}}
		}, Unclear, "n-2 reports Broken for shop/api-0"},
	} {
		trace := mustPlan(t, clusterWithoutPolicies(), "deploy/web", "api-0:8080")
		responses := healthyResponses(trace)
		tt.modifyResponses(responses)
		if r := trace.Complete(responses, time.Unix(9, 0)); r.Verdict != tt.want || !strings.Contains(resultText(r), tt.wantText) {
			t.Errorf("want %s, %q\n%s", tt.want, tt.wantText, resultText(r))
		}
	}
}

func TestPodOutsideNodeCIDRIsUnreachable(t *testing.T) {
	snap := clusterWithoutPolicies()
	snap.Cluster.Nodes[1].PodCIDRs = kithtest.Prefixes("10.244.9.0/24")
	trace := mustPlan(t, snap, "deploy/web", "api-0:8080")
	if r := trace.Complete(healthyResponses(trace), time.Time{}); r.Verdict != Blocked || !strings.Contains(r.Cause, "outside the pod CIDR of n-2") {
		t.Error(resultText(r))
	}
}

func TestRequestToBackendNodeShowsThatSourceNodeUsesItsOwnNodePort(t *testing.T) {
	for _, tt := range []struct {
		from, to string
		want     bool
	}{
		{"node/n-1", "node/n-1:30080", true},
		{"node/n-1", "node/n-2:30080", false},
		{"node/n-1", "svc/api:80", false},
		{"deploy/web", "node/n-1:30080", false},
		{"203.0.113.7", "node/n-1:30080", false},
	} {
		requests := mustPlan(t, clusterWithoutPolicies(), tt.from, tt.to).Requests()
		if got := requests[len(requests)-1]; got.Node != "n-2" || got.Flow.ViaSourceNodePort != tt.want {
			t.Errorf("%s → %s: got the last request %+v, want one to n-2 with ViaSourceNodePort %t", tt.from, tt.to, got, tt.want)
		}
	}
}

func TestHostPortForwardsOnlyMatchingNodeProtocolAndHostIP(t *testing.T) {
	for to, forwarded := range map[string]bool{"node/n-2:81": true, "192.0.2.2:81": true, "node/n-2:81/UDP": false, "node/n-2:82": false, "node/n-1:81": false} {
		requests := mustPlan(t, clusterWithoutPolicies(), "deploy/web", to).Requests()
		if got := fmt.Sprint(requests[len(requests)-1]); (got == "{n-2 {192.0.2.1 10.244.2.7 6 8080 192.0.2.2:81 false false}}") != forwarded || !forwarded && strings.Contains(got, "8080") {
			t.Errorf("%s: got last request %s, want forwarded to the pod: %t", to, got, forwarded)
		}
	}
}

func TestConclusiveProbeOverridesPrediction(t *testing.T) {
	for _, tt := range []struct {
		from, to, wantDialed string
		outcome              agentapi.ProbeOutcome
		want                 Verdict
		wantDiffers          bool
	}{
		{"deploy/web", "svc/api", "10.96.0.1:80", agentapi.ProbeConnected, Passes, false},
		{"deploy/web", "svc/api", "10.96.0.1:80", agentapi.ProbeFailed, Blocked, true},
		{"deploy/web", "svc/api", "10.96.0.1:80", agentapi.ProbeInconclusive, Passes, false},
		{"deploy/web", "svc/api:81", "10.96.0.1:81", agentapi.ProbeFailed, Blocked, false},
		{"den/thief-0", "api-0:http", "10.244.2.7:8080", agentapi.ProbeConnected, Passes, true},
		// The probe is inconclusive, because it may have reached the Service's other endpoint.
		{"den/thief-0", "node/n-2:30080", "192.0.2.2:30080", agentapi.ProbeConnected, Blocked, false},
	} {
		trace := mustPlan(t, shopCluster(), tt.from, tt.to)
		r := trace.CompleteWithProbe(trace.Complete(healthyResponses(trace), time.Time{}), agentapi.Probe{Outcome: tt.outcome})
		if r.Verdict != tt.want || r.Probe.Differs != tt.wantDiffers || r.Probe.Flow.Dialed().String() != tt.wantDialed {
			t.Errorf("case %+v: got verdict %s and probe %+v", tt, r.Verdict, r.Probe)
		}
	}
}

func TestProbeThatProxyAcceptsIsInconclusive(t *testing.T) {
	for _, tt := range []struct {
		from   string
		answer int
		check  agentapi.Check
		want   Verdict
	}{
		{"den/thief-0", 0, agentapi.Check{Kind: agentapi.CheckSource, Proxy: true}, Unclear},
		{"den/thief-0", 0, agentapi.Check{Kind: agentapi.CheckNAT, Proxy: true}, Unclear},
		{"deploy/web", 0, agentapi.Check{Kind: agentapi.CheckSource, Proxy: true}, Unclear},
		{"deploy/web", 1, agentapi.Check{Kind: agentapi.CheckDestination, Proxy: true}, Unclear},
		{"den/thief-0", 0, agentapi.Check{Kind: agentapi.CheckSource, Detail: "a secondary interface"}, Passes},
	} {
		trace := mustPlan(t, shopCluster(), tt.from, "api-0:8080")
		responses := healthyResponses(trace)
		tt.check.Result = agentapi.CheckDiverted
		responses[tt.answer].NodeTrace.Checks = append(responses[tt.answer].NodeTrace.Checks, tt.check)
		r := trace.CompleteWithProbe(trace.Complete(responses, time.Time{}), agentapi.Probe{Outcome: agentapi.ProbeConnected})
		if r.Verdict != tt.want {
			t.Errorf("from %s with %+v: got %s, want %s", tt.from, tt.check, r.Verdict, tt.want)
		}
	}
}
