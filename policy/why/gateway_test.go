package why

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
)

func TestTracePassesOnlyIfTheGatewayConfirmsIt(t *testing.T) {
	use := agentapi.EgressPath{Name: "billing", Node: "edge", Source: netip.MustParseAddr("192.0.2.10")}
	other := agentapi.EgressPath{Name: "billing", Node: "edge", Source: netip.MustParseAddr("192.0.2.11")}
	for name, tt := range map[string]struct {
		change func(source, gateway *Response)
		want   Verdict
		text   string
	}{
		"healthy":             {func(_, _ *Response) {}, Passes, "leaves through edge, and the destination sees 192.0.2.10"},
		"another address":     {func(_, g *Response) { g.NodeTrace.EgressGateway = &other }, Passes, "the destination sees 192.0.2.11"},
		"no response":         {func(_, g *Response) { *g = Response{Error: "timeout"} }, Unclear, "timeout"},
		"older agent":         {func(_, g *Response) { g.NodeTrace.EgressGateway = nil }, Blocked, "does not know that the pod is selected"},
		"no route at gateway": {func(_, g *Response) { g.addCheck(agentapi.CheckRoute, agentapi.CheckFailed) }, Blocked, "at gateway"},
		"missing rule":        {func(s, _ *Response) { s.addCheck(agentapi.CheckGateway, agentapi.CheckFailed) }, Blocked, "at gateway"},
		"secondary interface": {func(s, _ *Response) { s.addCheck(agentapi.CheckSource, agentapi.CheckDiverted) }, Unclear, "billing may be bypassed"},
		"failure at the source": {func(s, _ *Response) {
			s.NodeTrace.EgressGateway, s.Gateway = &agentapi.EgressPath{Failure: "rejected"}, nil
		}, Blocked, "rejected"},
	} {
		trace := mustPlan(t, clusterWithoutPolicies(), "api-0", "203.0.113.7:443")
		responses, gateway := healthyResponses(trace), healthyResponses(trace)[0]
		responses[0].NodeTrace.EgressGateway, gateway.NodeTrace.EgressGateway = &use, &use
		if ask, ok := trace.GatewayRequest(responses); !ok || ask.Node != "edge" {
			t.Fatalf("got the request %+v, %t, want one for edge", ask, ok)
		}
		responses[0].Gateway = &gateway
		tt.change(&responses[0], &gateway)
		if r := trace.Complete(responses, time.Time{}); r.Verdict != tt.want || !strings.Contains(resultText(r), tt.text) {
			t.Errorf("%s: want %s and %q, got:\n%s", name, tt.want, tt.text, resultText(r))
		}
	}
}

func TestEncryptionIsUnknownIfThePodDivertsTheConnection(t *testing.T) {
	trace := mustPlan(t, clusterWithoutPolicies(), "deploy/web", "api-0:8080")
	responses := healthyResponses(trace)
	responses[0].addCheck(agentapi.CheckSource, agentapi.CheckDiverted)
	if r := trace.Complete(responses, time.Time{}); r.Encryption != EncryptionUnknown {
		t.Errorf("got %s, want %s:\n%s", r.Encryption, EncryptionUnknown, resultText(r))
	}
}
