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
func (n *laneNode) asks(t *testing.T, o *laneNode, at time.Time) []byte {
	t.Helper()
	self := preshared.Self{Name: n.node.Name, UID: n.node.UID, Sign: n.sign, Willing: true}
	text, err := preshared.New(self, nil).Ask(preshared.Other{Name: o.node.Name, UID: o.node.UID, Own: [claim.Lanes]claim.Key{{1}, {2}}}, 0, at)
	if err != nil {
		t.Fatal(err)
	}
	return text
}

// TestNegotiationSurvivesMessageFlood checks that two nodes agree on preshared keys while a third floods both with
// valid, forged and malformed messages.
func TestFloodOfMessages(t *testing.T) {
	all := laneNetwork(t, true, true, true)
	a, b, c := all[0], all[1], all[2]
	now := time.Now()
	agreed := func() bool {
		mine, theirs := a.Status().Peers["n2"], b.Status().Peers["n1"]
		return mine.Preshared == [claim.Lanes]PresharedState{PresharedAgreed, PresharedAgreed} && mine.Preshared == theirs.Preshared
	}
	const limit = 10 * time.Second
	for start := now; !agreed(); {
		if now = now.Add(soon); now.Sub(start) > limit {
			t.Fatalf("no agreement after %s: %+v", limit, a.Status().Peers)
		}
		for _, n := range []*laneNode{a, b} {
			for i := range 50 {
				text := c.asks(t, n, now.Add(time.Duration(i)))
				if i%2 == 0 {
					text[len(text)-1] ^= 1
				}
				n.inbox.put(text, now)
				n.inbox.put([]byte("nonsense"), now)
			}
			if waiting := len(n.inbox.order); waiting > 1 {
				t.Errorf("%d letters of one kind wait", waiting)
			}
		}
		round(t, all, now)
	}
	if a.bad < 75 || a.overflow == 0 {
		t.Errorf("refused: %d bad, %d for want of room", a.bad, a.overflow)
	}
}

// TestInboxKeepsNewestAndLimitsEachSender checks that the inbox keeps the newest message of each kind, rate-limits each
// sender separately, and returns messages in order of arrival.
func TestInbox(t *testing.T) {
	all := laneNetwork(t, true, true, true)
	now := time.Now()
	round(t, all, now)
	a, b, c := all[0], all[1], all[2]
	if a.inbox.take(messagesAtOnce); !a.inbox.empty() {
		t.Fatal("letters before")
	}
	first, second := c.asks(t, a, now), c.asks(t, a, now.Add(1))
	if !a.inbox.put(second, now) || a.inbox.put(first, now) {
		t.Error("an older letter takes the place of a newer")
	}
	for range 100 {
		a.inbox.put(c.asks(t, a, now.Add(2)), now)
	}
	last := b.asks(t, a, now)
	if !a.inbox.put(last, now) || a.overflow < 80 {
		t.Errorf("refused %d", a.overflow)
	}
	if a.inbox.put(b.asks(t, c, now), now) || a.inbox.put(a.asks(t, b, now), now) {
		t.Error("a letter for another is taken")
	}
	if got := a.inbox.take(1); len(got) != 1 || bytes.Equal(got[0], last) {
		t.Error("not what came first")
	}
	if got := a.inbox.take(messagesAtOnce); len(got) != 1 || !bytes.Equal(got[0], last) || !a.inbox.empty() {
		t.Error("not what came last")
	}
}

// TestMalformedMessagesDoNotTriggerStep checks that Run drains malformed messages without delay and without triggering
// Changed.
func TestNonsenseIsNoWork(t *testing.T) {
	all := laneNetwork(t, true, true)
	round(t, all, time.Now())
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
		t.Error("nonsense is work")
	default:
	}
	a.received = make(chan []byte, 1)
	ctx, cancel = context.WithCancel(t.Context())
	defer cancel()
	go a.Run(ctx)
	a.received <- all[1].asks(t, a, time.Now())
	<-a.Changed()
}
