package why

import (
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
)

func TestNodeFirewallDecidesBeforeTheService(t *testing.T) {
	for _, tt := range []struct {
		to    string
		check agentapi.CheckResult
		want  Verdict
		text  string
	}{
		{"node/n-1:30080", agentapi.CheckPassed, Passes, "firewall"},
		{"node/n-1:30080", agentapi.CheckFailed, Blocked, "at firewall"},
		{"node/n-1:30080", agentapi.CheckUnknown, Unclear, "at firewall"},
		{"198.51.100.1:80", agentapi.CheckFailed, Unclear, "this holds if the load balancer chooses n-2"},
		{"198.51.100.1:80", agentapi.CheckPassed, Unclear, "trace a NodePort, such as node/NAME:30080"},
	} {
		trace := mustPlan(t, clusterWithoutPolicies(), "203.0.113.7", tt.to)
		responses := healthyResponses(trace)
		responses[0].addCheck(agentapi.CheckNodeFirewall, tt.check)
		if r := trace.Complete(responses, time.Time{}); r.Verdict != tt.want || !strings.Contains(resultText(r), tt.text) {
			t.Errorf("%+v: got:\n%s", tt, resultText(r))
		}
	}
}
