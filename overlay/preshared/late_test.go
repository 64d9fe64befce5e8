package preshared

import (
	"errors"
	"testing"
	"time"
)

// TestCrossedRequestsConvergeOnOneKey checks that both nodes end up with the same key if both send a request, and the
// later request is delivered only after the earlier request has been answered.
func TestCrossedRequestsConvergeOnOneKey(t *testing.T) {
	a, b := newTestNode("a"), newTestNode("b")
	fromA, late := a.mustRequest(t, b, 0, testTime), b.mustRequest(t, a, 0, testTime.Add(time.Millisecond))
	a.mustReceive(t, b, b.mustReceive(t, a, fromA))
	checkSharedKey(t, a, b, 0)
	b.mustReceive(t, a, a.mustReceive(t, b, late))
	checkSharedKey(t, a, b, 0)
}

// TestTimedOutRequestDoesNotBlockPeersRequest checks that the node with the lower name responds to its peer's request
// once its own request, which would otherwise have priority, has timed out.
func TestTimedOutRequestDoesNotBlockPeersRequest(t *testing.T) {
	a, b := newTestNode("a"), newTestNode("b")
	a.mustRequest(t, b, 0, testTime.Add(-responseTimeout))
	b.mustReceive(t, a, a.mustReceive(t, b, b.mustRequest(t, a, 0, testTime)))
	checkSharedKey(t, a, b, 0)
}

func TestOldKeyIsDiscardedIfPeerDeclinesToReplaceIt(t *testing.T) {
	a, b := newTestNode("a"), newTestNode("b")
	a.mustReceive(t, b, b.mustReceive(t, a, a.mustRequest(t, b, 0, testTime)))
	unwilling := b.newSelf("b")
	unwilling.Enabled = false
	b.Negotiator = New(unwilling, nil)
	a.mustReceive(t, b, b.mustReceive(t, a, a.mustRequest(t, b, 0, testTime.Add(time.Minute))))
	if !a.Key(a.peerInfoFor(b), 0).IsZero() || !a.Declined(a.peerInfoFor(b), 0) {
		t.Error("got a secret that the peer lacks and will not replace, want none")
	}
}

// TestDeferredRequestHasMonotonicTime checks that a clock step cannot reorder a request and a handshake.
func TestDeferredRequestHasMonotonicTime(t *testing.T) {
	a, b, now := newTestNode("a"), newTestNode("b"), time.Now()
	peer, sent := a.peerInfoFor(b), now.Add(-time.Second)
	peer.InUse[0] = true
	if _, err := a.accept(b.mustRequest(t, a, 0, sent), peer, now); !errors.Is(err, errBusy) {
		t.Fatalf("got %v, want %v", err, errBusy)
	}
	if got := a.PeerRequestedAt(peer, 0); got.String() != sent.String() { // only String shows the monotonic reading
		t.Errorf("got %s, want %s", got, sent)
	}
}
