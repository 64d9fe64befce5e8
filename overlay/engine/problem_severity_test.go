package engine

import (
	"testing"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
)

func TestMissingPresharedKeyIsAnErrorOnlyWithoutProgress(t *testing.T) {
	start := time.Unix(0, 0)
	k := keylessPeers{since: map[string]time.Time{"a": start, "b": start, "c": start, "d": start, "stuck": start}}
	var escalator problems.Escalator
	negotiated := []string{"a", "b", "c", "d", "", "", ""} // in each minute
	for i, node := range negotiated {
		delete(k.since, node)
		k.observedAt = start.Add(time.Duration(i+1) * time.Minute)
		all := k.problems()
		escalator.Apply(all, k.observedAt)
		if wantError := i == len(negotiated)-1; (all[0].Severity == agentapi.SeverityError) != wantError {
			t.Errorf("minute %d: got %s, want an error: %t", i+1, all[0].Severity, wantError)
		}
	}
}
