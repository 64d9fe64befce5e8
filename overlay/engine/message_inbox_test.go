package engine

import (
	"bytes"
	"context"
	"testing"
	"time"

	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/preshared"
)

// signedRequest returns a correctly signed preshared key request from n to o, for WireGuard keys that n does not have.
func (n *laneTestNode) signedRequest(t *testing.T, o *laneTestNode, at time.Time) []byte {
	t.Helper()
	self := preshared.Self{Name: n.node.Name, UID: n.node.UID, Sign: n.sign, Enabled: true}
	text, err := preshared.New(self, nil).Request(preshared.Peer{Name: o.node.Name, UID: o.node.UID, LocalKeys: [claim.Lanes]claim.Key{{1}, {2}}}, 0, at)
	if err != nil {
		t.Fatal(err)
	}
	return text
}

// TestNegotiationSurvivesMessageFlood checks that two nodes agree on preshared keys while a third floods both with
// valid, forged and malformed messages.
func TestNegotiationSurvivesMessageFlood(t *testing.T) {
	all := newLaneTestNodes(t, true, true, true)
	a, b, c := all[0], all[1], all[2]
	now := time.Now()
	agreed := func() bool {
		mine, theirs := a.Status().Peers["n2"], b.Status().Peers["n1"]
		return mine.Preshared == [claim.Lanes]PresharedState{PresharedAgreed, PresharedAgreed} && mine.Preshared == theirs.Preshared
	}
	const limit = 10 * time.Second
	for start := now; !agreed(); {
		if now = now.Add(activeStepInterval); now.Sub(start) > limit {
			t.Fatalf("no agreement after %s: %+v", limit, a.Status().Peers)
		}
		for _, n := range []*laneTestNode{a, b} {
			for i := range 50 {
				text := c.signedRequest(t, n, now.Add(time.Duration(i)))
				if i%2 == 0 {
					text[len(text)-1] ^= 1
				}
				n.inbox.enqueue(text, now)
				n.inbox.enqueue([]byte("nonsense"), now)
			}
			if waiting := len(n.inbox.arrivalOrder); waiting > 1 {
				t.Errorf("got %d queued messages of one kind, want at most 1", waiting)
			}
		}
		stepAllNodes(t, all, now)
	}
	if a.badMessages < 75 || a.droppedMessages == 0 {
		t.Errorf("got %d invalid and %d dropped messages, want at least 75 and 1", a.badMessages, a.droppedMessages)
	}
}

// TestInboxKeepsNewestAndLimitsEachSender checks that the inbox keeps the newest message of each kind, rate-limits each
// sender separately, and returns messages in order of arrival.
func TestInboxKeepsNewestAndLimitsEachSender(t *testing.T) {
	all := newLaneTestNodes(t, true, true, true)
	now := time.Now()
	stepAllNodes(t, all, now)
	a, b, c := all[0], all[1], all[2]
	if a.inbox.dequeue(maxMessagesPerStep); !a.inbox.isEmpty() {
		t.Fatal("the inbox is not empty at the start")
	}
	first, second := c.signedRequest(t, a, now), c.signedRequest(t, a, now.Add(1))
	if !a.inbox.enqueue(second, now) || a.inbox.enqueue(first, now) {
		t.Error("want the newer message accepted and the older one rejected")
	}
	for range 100 {
		a.inbox.enqueue(c.signedRequest(t, a, now.Add(2)), now)
	}
	last := b.signedRequest(t, a, now)
	if !a.inbox.enqueue(last, now) || a.droppedMessages < 80 {
		t.Errorf("got %d dropped messages, want at least 80 and the other sender's accepted", a.droppedMessages)
	}
	if a.inbox.enqueue(b.signedRequest(t, c, now), now) || a.inbox.enqueue(a.signedRequest(t, b, now), now) {
		t.Error("accepted a message addressed to another node")
	}
	if got := a.inbox.dequeue(1); len(got) != 1 || bytes.Equal(got[0], last) {
		t.Error("dequeue did not return the oldest message")
	}
	if got := a.inbox.dequeue(maxMessagesPerStep); len(got) != 1 || !bytes.Equal(got[0], last) || !a.inbox.isEmpty() {
		t.Error("dequeue did not return only the newest message")
	}
}

// TestMalformedMessagesDoNotTriggerReconcile checks that Run drains malformed messages without delay and without
// triggering Changed.
func TestMalformedMessagesDoNotTriggerReconcile(t *testing.T) {
	all := newLaneTestNodes(t, true, true)
	stepAllNodes(t, all, time.Now())
	a := all[0]
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		a.Run(ctx)
	}()
	for range 1000 { // far more than the channel's capacity
		a.received <- []byte("nonsense")
	}
	cancel()
	<-done
	select {
	case <-a.Changed():
		t.Error("Changed fired for malformed messages")
	default:
	}
	a.received = make(chan []byte, 1)
	ctx, cancel = context.WithCancel(t.Context())
	defer cancel()
	go a.Run(ctx)
	a.received <- all[1].signedRequest(t, a, time.Now())
	<-a.Changed()
}
