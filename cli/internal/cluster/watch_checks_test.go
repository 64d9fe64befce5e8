package cluster

import (
	"testing"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
)

func TestOnlyCheckThatBeganAfterTheServerLagCounts(t *testing.T) {
	start := time.Now()
	for name, c := range map[string]struct {
		input       agentapi.Input
		isUnchecked bool
	}{
		"before the command":      {agentapi.Input{Resource: "networkpolicies", Digest: "0", AgeSeconds: 20}, true},
		"within the lag of kine":  {agentapi.Input{Resource: "nodefirewalls", Digest: "0", AgeSeconds: 4}, true},
		"after the lag of kine":   {agentapi.Input{Resource: "pods", Digest: "1", AgeSeconds: 3.7}, false},
		"missing CRD":             {agentapi.Input{Resource: "clusternetworkpolicies", AgeSeconds: 20}, false},
		"no effect on the policy": {agentapi.Input{Resource: "services", Digest: "1", AgeSeconds: 200}, false},
	} {
		n := NodeStatus{Queried: start.Add(5 * time.Second), Report: &agentapi.Report{Ready: true, Inputs: []agentapi.Input{c.input}}}
		if got := len(UncheckedNodes([]NodeStatus{n, {Node: "dead"}}, start)) == 1; got != c.isUnchecked {
			t.Errorf("%s: got unchecked %t, want %t", name, got, c.isUnchecked)
		}
	}
}
