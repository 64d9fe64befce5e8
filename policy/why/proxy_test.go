package why

import (
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
)

func TestLocalIsAdvisedOnlyWithoutAProxy(t *testing.T) {
	for name, tt := range map[string]struct {
		isLoadBalancer, isProxied bool
		want, unwanted            string
	}{
		"NodePort":      {false, false, "set externalTrafficPolicy: Local", "proxy"},
		"load balancer": {true, false, "Local on Service shop/api, unless its load balancer is a proxy", "status indicates"},
		"proxy":         {true, true, "restrict the clients at the load balancer", "Local"},
	} {
		snap := dualStackCluster()
		snap.Services[0].IsLoadBalancer, snap.Services[0].IsProxied = tt.isLoadBalancer, tt.isProxied
		admitOnly("203.0.113.0/24")(&snap)
		got := completeHealthy(mustPlan(t, snap, "203.0.113.7", "node/n-1:30080")).Cause
		if !strings.Contains(got, tt.want) || strings.Contains(got, tt.unwanted) {
			t.Errorf("%s: got %q, want %q without %q", name, got, tt.want, tt.unwanted)
		}
	}
}

func TestNoRuleIsSuggestedForAClientBehindAProxy(t *testing.T) {
	snap := dualStackCluster()
	snap.SecondaryIPOwners = nil
	snap.Services[0].IsProxied, snap.Services[0].ExternalTrafficLocal = true, true
	admitOnly("198.51.100.0/24")(&snap)
	got, err := mustPlan(t, snap, "203.0.113.7", "192.0.2.100:80").Denials()
	if err == nil || !strings.Contains(err.Error(), "indicates a proxy") {
		t.Errorf("got %d suggestions and the error %v, want an error that names the proxy", len(got), err)
	}
}

func TestSourceRangesAreNotSaidToBindAProxy(t *testing.T) {
	snap := dualStackCluster()
	snap.Services[0].SourceRanges = kithtest.Prefixes("198.51.100.0/24")
	trace := mustPlan(t, snap, "203.0.113.7", "svc/api")
	responses := healthyResponses(trace)
	responses[0].NodeTrace.Checks = nil
	responses[0].addCheck(agentapi.CheckNAT, agentapi.CheckFailed)
	const want = "unless it enforces the ranges itself"
	if got := resultText(trace.Complete(responses, time.Time{})); !strings.Contains(got, want) {
		t.Errorf("got %s\nwant %q", got, want)
	}
}
