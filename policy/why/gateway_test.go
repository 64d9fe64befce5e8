package why

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
)

func TestTracePassesOnlyIfTheGatewayConfirmsIt(t *testing.T) {
	use := agentapi.GatewayUse{Name: "billing", Node: "edge", Source: netip.MustParseAddr("192.0.2.10")}
	other := agentapi.GatewayUse{Name: "billing", Node: "edge", Source: netip.MustParseAddr("192.0.2.11")}
	for name, tt := range map[string]struct {
		change func(source, gateway *Answer)
		want   Verdict
		text   string
	}{
		"healthy":             {func(_, _ *Answer) {}, Passes, "leaves through edge, and the destination sees 192.0.2.10"},
		"another address":     {func(_, g *Answer) { g.Passage.EgressGateway = &other }, Passes, "the destination sees 192.0.2.11"},
		"no response":         {func(_, g *Answer) { *g = Answer{Error: "timeout"} }, Unclear, "timeout"},
		"older agent":         {func(_, g *Answer) { g.Passage.EgressGateway = nil }, Stops, "does not know that the pod is selected"},
		"no route at gateway": {func(_, g *Answer) { g.addCheck(agentapi.CheckRoute, agentapi.CheckFailed) }, Stops, "at gateway"},
		"missing rule":        {func(s, _ *Answer) { s.addCheck(agentapi.CheckGateway, agentapi.CheckFailed) }, Stops, "at gateway"},
		"secondary interface": {func(s, _ *Answer) { s.addCheck(agentapi.CheckSource, agentapi.CheckDiverted) }, Unclear, "billing may be bypassed"},
		"failure at the source": {func(s, _ *Answer) {
			s.Passage.EgressGateway, s.Gateway = &agentapi.GatewayUse{Failure: "rejected"}, nil
		}, Stops, "rejected"},
	} {
		j := mustPlan(t, clusterWithoutPolicies(), "api-0", "203.0.113.7:443")
		answers, gateway := healthyResponses(j), healthyResponses(j)[0]
		answers[0].Passage.EgressGateway, gateway.Passage.EgressGateway = &use, &use
		if ask, ok := j.GatewayAsk(answers); !ok || ask.Node != "edge" {
			t.Fatalf("got the request %+v, %t, want one for edge", ask, ok)
		}
		answers[0].Gateway = &gateway
		tt.change(&answers[0], &gateway)
		if r := j.Arrive(answers, time.Time{}); r.Verdict != tt.want || !strings.Contains(resultText(r), tt.text) {
			t.Errorf("%s: want %s and %q, got:\n%s", name, tt.want, tt.text, resultText(r))
		}
	}
}

func TestEncryptionIsUnknownIfThePodDivertsTheConnection(t *testing.T) {
	j := mustPlan(t, clusterWithoutPolicies(), "deploy/web", "api-0:8080")
	answers := healthyResponses(j)
	answers[0].addCheck(agentapi.CheckSource, agentapi.CheckDiverted)
	if r := j.Arrive(answers, time.Time{}); r.Encryption != EncryptionUnknown {
		t.Errorf("got %s, want %s:\n%s", r.Encryption, EncryptionUnknown, resultText(r))
	}
}
