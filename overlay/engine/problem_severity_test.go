package engine

import (
	"testing"
	"time"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/internal/oldagent"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/overlay/claim"
)

func TestMissingPresharedKeyIsAnErrorOnlyWithoutProgress(t *testing.T) {
	start := time.Unix(0, 0)
	k := keylessPeers{since: map[string]time.Time{"a": start, "b": start, "c": start, "d": start, "stuck": start}}
	var escalator problems.Escalator
	negotiated := []string{"a", "b", "c", "d", "", "", ""} // in each minute
	for i, node := range negotiated {
		delete(k.since, node)
		k.observedAt = start.Add(time.Duration(i+1) * time.Minute)
		all := k.diagnostics()
		escalator.Apply(all, k.observedAt)
		if wantError := i == len(negotiated)-1; (all[0].Severity == agentapi.SeverityError) != wantError {
			t.Errorf("minute %d: got %s, want an error: %t", i+1, all[0].Severity, wantError)
		}
	}
}

// An older CLI needs the new key to decide whether SigningKeyChanged is an error.
func TestOlderCLIFindsTheChangedSigningKeyInTheDetail(t *testing.T) {
	p := keyChangeProblem(claim.KeyChange{Node: "n2", Acceptance: claim.Acceptance{Key: claim.SigningKey{1}}, Held: claim.SigningKey{2}})
	parsed := oldagent.Report(agentapi.Report{Diagnostics: []agentapi.Problem{{Code: p.Code, Detail: p.Detail}}})
	if got := parsed.Diagnostics[0].Subject; got == "" || got != p.Subject {
		t.Errorf("got the key %q from %q, want %q", got, p.Detail, p.Subject)
	}
}
