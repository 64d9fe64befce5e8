package engine

import (
	"testing"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

// viewOf returns n's view of its peer o, with an empty history.
func (n *laneTestNode) viewOf(o *laneTestNode) peerView {
	nodes := []overlay.Node{n.node, o.node}
	view := n.buildPeerViews(Observation{nodes: nodes, claims: []claim.Claim{o.claim}, sites: overlay.NewSites(n.node.Name, nodes)})[0]
	view.history = &peerHistory{}
	return view
}

func TestLastResortDiscardNeedsTwoSitesAndTwoDeadLanes(t *testing.T) {
	all, now := newLaneTestNodes(t, true, true), time.Now()
	awaitRotationComplete(t, all, &now, claim.FirstGeneration, PresharedAgreed)
	all[0].restart() // both keys then count as used
	for name, test := range map[string]struct {
		inOtherSite    bool
		otherHandshake time.Time
		want           bool
	}{
		"one site":             {},
		"two sites":            {inOtherSite: true, want: true},
		"the other lane works": {inOtherSite: true, otherHandshake: now},
	} {
		view := all[0].viewOf(all[1])
		view.inOtherSite, view.history.lanes[1].lastHandshake = test.inOtherSite, test.otherHandshake
		if got := all[0].preshared.mayDiscard(view, 0, now); got != test.want {
			t.Errorf("%s: got %t, want %t", name, got, test.want)
		}
	}
}

func TestRequestForLaneWithoutKeyExpires(t *testing.T) {
	all, now := newLaneTestNodes(t, true, true), time.Now()
	requester, responder := all[0], all[1]
	request, err := requester.preshared.negotiator.Request(requester.viewOf(responder).presharedPeer, 0, now)
	if err != nil {
		t.Fatal(err)
	}
	view := responder.viewOf(requester)
	view.presharedPeer.InUse[0] = true
	responder.preshared.handleMessages([][]byte{request}, map[string]*peerView{view.Name: &view}, now)
	for age, want := range map[time.Duration]bool{time.Second: true, time.Minute: false} {
		if got := responder.preshared.peerRequestedKey(view, 0, now.Add(age)); got != want {
			t.Errorf("after %s: got pending %t, want %t", age, got, want)
		}
	}
}

func TestNodeWithBackloggedInboxSendsNoRequests(t *testing.T) {
	all, sent := newLaneTestNodes(t, true, true), 0
	all[0].intercept = func([]byte) { sent++ }
	view := all[0].viewOf(all[1])
	view.alive = true
	for _, test := range []struct{ queued, want int }{{queued: maxMessagesPerStep}, {queued: 1, want: claim.Lanes}} {
		if err := all[0].preshared.step(time.Now(), []peerView{view}, make([][]byte, test.queued)); err != nil {
			t.Fatal(err)
		}
		if sent != test.want {
			t.Errorf("with %d queued messages: got %d requests, want %d", test.queued, sent, test.want)
		}
	}
}
