package preshared

import (
	"testing"
	"time"

	"github.com/kithnet/kith/overlay"
)

// slowLink runs one negotiation in steps of a second.
type slowLink struct {
	oneWay        int // seconds
	lostResponses int
	// An old responder never replies to a request that it rejects. An old requester never repeats a request.
	oldResponder, oldRequester bool
}

// negotiate returns the duration in seconds, the number of requests, and the number of keys that the responder derived.
func (l slowLink) negotiate(t *testing.T, a, b *testNode) (seconds, requests, keys int) {
	t.Helper()
	toA, toB, derived := map[int][]byte{}, map[int][]byte{}, map[overlay.PresharedKey]bool{}
	respond := b.Handle
	if l.oldResponder {
		respond = b.accept
	}
	for ; seconds < 600; seconds++ {
		now := testTime.Add(time.Duration(seconds) * time.Second)
		_, _ = a.Handle(toA[seconds], a.peerInfoFor(b), now)
		if a.IsComplete(a.peerInfoFor(b), 0) {
			break
		}
		if l.oldRequester && !a.HasPendingRequest(a.peerInfoFor(b), 0, now) {
			clear(a.pendingRequests)
		}
		if m := a.mustRequest(t, b, 0, now); m != nil {
			toB[seconds+l.oneWay] = m
			requests++
		}
		reply, err := respond(toB[seconds], b.peerInfoFor(a), now)
		if err == nil {
			derived[b.Key(b.peerInfoFor(a), 0)] = true
		}
		if reply != nil && l.lostResponses > 0 {
			l.lostResponses--
			continue
		}
		toA[seconds+l.oneWay] = reply
	}
	checkSharedKey(t, a, b, 0)
	return seconds, requests, len(derived)
}

func TestNegotiationFinishesWithLateAndLostResponses(t *testing.T) {
	for _, want := range []struct {
		link                    slowLink
		seconds, requests, keys int
	}{
		{link: slowLink{oneWay: 4}, seconds: 8, requests: 2, keys: 1},
		{link: slowLink{oneWay: 4, oldResponder: true}, seconds: 8, requests: 2, keys: 1},
		{link: slowLink{oneWay: 10}, seconds: 35, requests: 6, keys: 2},
		{link: slowLink{oneWay: 30, oldResponder: true}, seconds: 120, requests: 15, keys: 5},
		{link: slowLink{oneWay: 1, lostResponses: 1}, seconds: 5, requests: 2, keys: 1},
		{link: slowLink{oneWay: 1, lostResponses: 1, oldResponder: true}, seconds: 17, requests: 4, keys: 2},
		{link: slowLink{oneWay: 1, lostResponses: 1, oldRequester: true}, seconds: 5, requests: 2, keys: 2},
	} {
		seconds, requests, keys := want.link.negotiate(t, newTestNode("a"), newTestNode("b"))
		if seconds > want.seconds || requests > want.requests || keys > want.keys {
			t.Errorf("%+v: got %d s, %d requests and %d keys, want at most %d, %d and %d",
				want.link, seconds, requests, keys, want.seconds, want.requests, want.keys)
		}
	}
}

func TestNodeWhoseClockIsBehindReplacesLostKey(t *testing.T) {
	a, b := newTestNode("a"), newTestNode("b")
	a.mustReceive(t, b, b.mustReceive(t, a, a.mustRequest(t, b, 0, testTime.Add(time.Hour))))
	if _, requests, _ := (slowLink{oneWay: 1}).negotiate(t, newTestNode("a"), b); requests != 2 {
		t.Errorf("got %d requests, want 2", requests)
	}
}

// TestRefusalIsFinalAndIsNoDecline also checks the wire format. A refusal has the kind of a decline, but not the
// request's sequence number, which would make the peer give up its key.
func TestRefusalIsFinalAndIsNoDecline(t *testing.T) {
	a, b := newTestNode("a"), newTestNode("b")
	request := a.mustRequest(t, b, 0, testTime)
	for _, inUse := range []bool{true, false} {
		b.inUse[0] = inUse
		reply := b.mustReceive(t, a, request)
		m, err := parse(reply)
		if err != nil {
			t.Fatal(err)
		}
		if m.kind != kindDecline || m.sequence == uint64(testTime.UnixNano()) {
			t.Errorf("in use %t: got kind %d and sequence number %d, want a decline with a new number", inUse, m.kind, m.sequence)
		}
		a.mustReceive(t, b, reply)
		if a.IsComplete(a.peerInfoFor(b), 0) {
			t.Errorf("in use %t: got a settled lane, want the negotiation to continue", inUse)
		}
	}
}

func TestResponseIsNotRepeatedForDiscardedKey(t *testing.T) {
	a, b := newTestNode("a"), newTestNode("b")
	b.mustReceive(t, a, a.mustRequest(t, b, 0, testTime))
	b.Drop(b.peerInfoFor(a), 0)
	slowLink{oneWay: 1}.negotiate(t, a, b)
}

// A restart makes a node forget its refusal, so the node answers a late copy of the refused request.
func TestKeysMatchIfRestartedPeerAnswersRefusedRequest(t *testing.T) {
	a, b := newTestNode("a"), newTestNode("b")
	fromA, fromB := a.mustRequest(t, b, 0, testTime), b.mustRequest(t, a, 0, testTime.Add(time.Second))
	b.mustReceive(t, a, a.mustReceive(t, b, fromB))
	a.mustReceive(t, b, b.mustReceive(t, a, fromA))
	a.Negotiator = New(a.newSelf("a"), a.Secrets())
	if _, err := b.Handle(a.mustReceive(t, b, fromB), b.peerInfoFor(a), testTime); err != nil {
		t.Fatal(err)
	}
	checkSharedKey(t, a, b, 0)
}
