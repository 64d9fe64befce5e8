package engine

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/disk"
	"github.com/kithnet/kith/overlay/path"
	"github.com/kithnet/kith/overlay/preshared"
)

// routeLaneKeysMatch reports whether n and o have matching keys on the lane (WireGuard device) that n's route uses.
func (n *laneTestNode) routeLaneKeysMatch(o *laneTestNode) bool {
	lane := n.deviceState.Routes[0].Lane
	mine, ok := n.findPeer(o, lane)
	theirs, known := o.findPeer(n, lane)
	return ok && known && mine.PresharedKey == theirs.PresharedKey
}

func newTwoSiteNodes(t *testing.T) []*laneTestNode {
	all := newLaneTestNodes(t, true, true)
	for _, n := range all {
		n.node.Labels, n.node.NodeTraffic = map[string]string{overlay.SiteLabel: n.node.Name}, overlay.FromOtherSites
		n.sites.probes = func() []path.Path { return nil }
	}
	return all
}

// TestLostPresharedKeysRecoverAcrossSites checks that the tunnel recovers when one node has lost both preshared keys,
// so that neither WireGuard device can carry a request for new keys. The other node must wait at least three minutes
// before it discards its keys.
func TestLostPresharedKeysRecoverAcrossSites(t *testing.T) {
	all, now := newTwoSiteNodes(t), time.Now()
	awaitRotationComplete(t, all, &now, claim.FirstGeneration, PresharedAgreed)
	for range 20 { // let the second WireGuard device negotiate its key too
		now = now.Add(activeStepInterval)
		stepAllNodes(t, all, now)
	}
	lost := all[1]
	lost.preshared = newPresharedKeys(lost.log, preshared.Self{Name: "n2", UID: lost.node.UID, Sign: lost.sign, Enabled: true}, disk.Dir(t.TempDir()), lost)
	for _, n := range all {
		n.deadInGossip, n.intercept = true, func([]byte) {}
	}
	start := now
	for stepAllNodes(t, all, now); !all[0].routeLaneKeysMatch(lost); stepAllNodes(t, all, now) {
		if now = now.Add(time.Second); now.Sub(start) > 4*time.Minute {
			t.Fatal("the tunnel stays down")
		}
	}
	if now.Sub(start) < 3*time.Minute {
		t.Errorf("the keys were discarded after %s, which a short outage could cause", now.Sub(start))
	}
	for _, n := range all {
		n.intercept = nil
	}
	awaitRotationComplete(t, all, &now, claim.FirstGeneration, PresharedAgreed)
}

// TestNegotiationAcrossSitesKeepsTunnelUp delays messages and handshakes at random, and checks that the negotiation
// never breaks the tunnel that carries it.
func TestNegotiationAcrossSitesKeepsTunnelUp(t *testing.T) {
	for seed := range testscale.Seeds(t, 30) {
		random := rand.New(rand.NewPCG(seed, 0))
		all := newTwoSiteNodes(t)
		var queued [2][][]byte
		for i, n := range all {
			n.intercept = func(message []byte) { queued[i] = append(queued[i], message) }
			n.delayHandshake = func() bool { return random.IntN(4) > 0 }
		}
		agreed := func(n, o *laneTestNode) bool {
			return n.Status().Peers[o.node.Name].Preshared == [claim.Lanes]PresharedState{PresharedAgreed, PresharedAgreed}
		}
		now := time.Now()
		for step := 0; !agreed(all[0], all[1]) || !agreed(all[1], all[0]); step++ {
			now = now.Add(activeStepInterval)
			if stepAllNodes(t, all, now); !all[0].routeLaneKeysMatch(all[1]) || !all[1].routeLaneKeysMatch(all[0]) || step == 1000 {
				t.Fatalf("seed %d, step %d: the tunnel is broken, or there is no agreement: %+v, %+v", seed, step, all[0].Status(), all[1].Status())
			}
			for i := range queued {
				if random.IntN(3) == 0 {
					all[1-i].pendingMessages, queued[i] = queued[i], nil
				}
			}
		}
	}
}
