package preshared

import (
	"testing"
	"time"
)

// TestCrossedRequestsConvergeOnOneKey checks that both nodes end up with the same key if one's request is delayed until
// the other's earlier request has been answered.
func TestLateRequestEndsWithOneSecret(t *testing.T) {
	a, b := newParty("a"), newParty("b")
	fromA, late := a.ask(t, b, 0, start), b.ask(t, a, 0, start.Add(time.Millisecond))
	a.mustHear(t, b, b.mustHear(t, a, fromA))
	mustShare(t, a, b, 0)
	b.mustHear(t, a, a.mustHear(t, b, late))
	mustShare(t, a, b, 0)
}

// TestAbandonedRequestDoesNotBlockThePeer checks that the node with the lower name, whose pending request has priority,
// responds to its peer once that request has timed out.
func TestAbandonedRequestDoesNotBlockThePeer(t *testing.T) {
	a, b := newParty("a"), newParty("b")
	a.ask(t, b, 0, start.Add(-answerTime))
	b.mustHear(t, a, a.mustHear(t, b, b.ask(t, a, 0, start)))
	mustShare(t, a, b, 0)
}

func TestDeclinedReplacementDropsTheSecret(t *testing.T) {
	a, b := newParty("a"), newParty("b")
	a.mustHear(t, b, b.mustHear(t, a, a.ask(t, b, 0, start)))
	unwilling := b.self("b")
	unwilling.Willing = false
	b.Agreements = New(unwilling, nil)
	a.mustHear(t, b, b.mustHear(t, a, a.ask(t, b, 0, start.Add(time.Minute))))
	if !a.Key(a.sees(b), 0).IsZero() || !a.Declined(a.sees(b), 0) {
		t.Error("got a secret that the peer lacks and will not replace, want none")
	}
}
