package preshared

import (
	"testing"
	"time"
)

// TestCrossedRequestsConvergeOnOneKey checks that both nodes end up with the same key if one's request is delayed until
// the other's earlier request has been answered.
func TestCrossedRequestsConvergeOnOneKey(t *testing.T) {
	a, b := newTestNode("a"), newTestNode("b")
	fromA, late := a.mustRequest(t, b, 0, testTime), b.mustRequest(t, a, 0, testTime.Add(time.Millisecond))
	a.mustReceive(t, b, b.mustReceive(t, a, fromA))
	checkSharedKey(t, a, b, 0)
	b.mustReceive(t, a, a.mustReceive(t, b, late))
	checkSharedKey(t, a, b, 0)
}

// TestAbandonedRequestDoesNotBlockThePeer checks that the node with the lower name, whose pending request has priority,
// responds to its peer once that request has timed out.
func TestAbandonedRequestDoesNotBlockThePeer(t *testing.T) {
	a, b := newTestNode("a"), newTestNode("b")
	a.mustRequest(t, b, 0, testTime.Add(-responseTimeout))
	b.mustReceive(t, a, a.mustReceive(t, b, b.mustRequest(t, a, 0, testTime)))
	checkSharedKey(t, a, b, 0)
}

func TestDeclinedReplacementDropsTheSecret(t *testing.T) {
	a, b := newTestNode("a"), newTestNode("b")
	a.mustReceive(t, b, b.mustReceive(t, a, a.mustRequest(t, b, 0, testTime)))
	unwilling := b.newSelf("b")
	unwilling.Willing = false
	b.Agreements = New(unwilling, nil)
	a.mustReceive(t, b, b.mustReceive(t, a, a.mustRequest(t, b, 0, testTime.Add(time.Minute))))
	if !a.Key(a.viewOf(b), 0).IsZero() || !a.Declined(a.viewOf(b), 0) {
		t.Error("got a secret that the peer lacks and will not replace, want none")
	}
}
