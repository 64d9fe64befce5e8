package trial

import (
	"testing"

	"github.com/kithnet/kith/policy/flow"
)

func TestConnectionOfADeletedPodIsNoProblem(t *testing.T) {
	for stray, want := range map[flow.Stray]bool{"": true, flow.StrayNoPod: false} {
		filter := denialFilter{policies: []string{"shop/deny"}, reported: map[string]bool{}}
		if got := filter.add(flow.Record{Verdict: flow.Denied, Stray: stray, Decision: &flow.Decision{IsolatedBy: filter.policies}}); got != want {
			t.Errorf("stray %q: got a problem %t, want %t", stray, got, want)
		}
	}
}
