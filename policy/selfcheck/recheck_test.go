package selfcheck

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/ruleset"
)

// expectSeverityAfter runs the checker for a time, and compares its only problem's severity. "" expects no problem.
func (n *fakeNode) expectSeverityAfter(d time.Duration, want agentapi.Severity) {
	n.t.Helper()
	ctx, cancel := context.WithTimeout(n.t.Context(), d)
	defer cancel()
	if err := n.Run(ctx); err != nil {
		n.t.Fatal(err)
	}
	var got agentapi.Severity
	for _, p := range n.Problems() {
		got += p.Severity
	}
	if got != want {
		n.t.Errorf("after %s: got severity %q, want %q", d, got, want)
	}
}

func TestWrongRulesAreAnErrorUntilTheyAreRepaired(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newFakeNode(t)
		n.setPolicies(isolatingPolicy("a", "db", policy.Ingress))
		set := n.table.Sets[ruleset.SetIsolatedIngress4]
		elements := set.Elements
		for _, tt := range []struct {
			lasts       time.Duration
			afterRepair agentapi.Severity
		}{{time.Minute, agentapi.SeverityWarning}, {2 * time.Hour, ""}} {
			set.Elements = nil
			n.submitDifferingRecords(n.sendPacket())
			n.checkPending(t.Context())
			n.expectSeverityAfter(tt.lasts, agentapi.SeverityError)
			set.Elements = elements
			n.expectSeverityAfter(2*recheckInterval, tt.afterRepair)
		}
	})
}

func TestWrongVerdictFromCorrectRulesIsAnErrorWhileItRecurs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newFakeNode(t)
		n.setPolicies(isolatingPolicy("a", "db", policy.Ingress))
		for range 2 {
			time.Sleep(time.Minute)
			n.submitSuspect(flow.Record{Direction: flow.Ingress, Verdict: flow.Allowed, PolicyVerdict: flow.Denied})
			n.checkPending(t.Context())
		}
		n.expectSeverityAfter(time.Minute, agentapi.SeverityError)
		n.expectSeverityAfter(recurrenceWindow, agentapi.SeverityWarning)
	})
}
