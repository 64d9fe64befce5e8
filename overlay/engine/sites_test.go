package engine

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/disk"
	"github.com/kithnet/kith/overlay/path"
	"github.com/kithnet/kith/overlay/preshared"
)

// routeLaneKeysMatch reports whether n and o have matching keys on the lane that n's route uses.
func (n *laneNode) connected(o *laneNode) bool {
	lane := n.have.Routes[0].Lane
	mine, ok := n.peer(o, lane)
	theirs, known := o.peer(n, lane)
	return ok && known && mine.Preshared == theirs.Preshared
}

func twoSites(t *testing.T) []*laneNode {
	all := laneNetwork(t, true, true)
	for _, n := range all {
		n.node.Labels, n.node.NodeTraffic = map[string]string{overlay.SiteLabel: n.node.Name}, overlay.FromOtherSites
		n.sites.probes = func() []path.Path { return nil }
	}
	return all
}

// TestLostPresharedKeysRecoverAcrossSites checks that the tunnel recovers, but only after three minutes, when one node
// has lost both preshared keys, so that no lane can carry a request for new ones.
func TestLostPresharedKeysAcrossSites(t *testing.T) {
	all, now := twoSites(t), time.Now()
	until(t, all, &now, claim.FirstGeneration, PresharedAgreed)
	for range 20 { // let the second lane negotiate its key too
		now = now.Add(soon)
		round(t, all, now)
	}
	lost := all[1]
	lost.preshared = newPresharedKeys(lost.log, preshared.Self{Name: "n2", UID: lost.node.UID, Sign: lost.sign, Willing: true}, disk.Folder(t.TempDir()), lost)
	for _, n := range all {
		n.silenced, n.intercept = true, func([]byte) {}
	}
	began := now
	for round(t, all, now); !all[0].connected(lost); round(t, all, now) {
		if now = now.Add(time.Second); now.Sub(began) > 4*time.Minute {
			t.Fatal("the tunnel stays down")
		}
	}
	if now.Sub(began) < 3*time.Minute {
		t.Errorf("the keys were discarded after %s, which a short outage could cause", now.Sub(began))
	}
	for _, n := range all {
		n.intercept = nil
	}
	until(t, all, &now, claim.FirstGeneration, PresharedAgreed)
}

// TestNegotiationAcrossSitesKeepsTunnelUp delays messages and handshakes at random, and checks that the negotiation
// never breaks the tunnel that carries it.
func TestPresharedKeysAcrossSites(t *testing.T) {
	for seed := range uint64(30) {
		random := rand.New(rand.NewPCG(seed, 0))
		all := twoSites(t)
		var queued [2][][]byte
		for i, n := range all {
			n.intercept = func(message []byte) { queued[i] = append(queued[i], message) }
			n.delayed = func() bool { return random.IntN(4) > 0 }
		}
		agreed := func(n, o *laneNode) bool {
			return n.Status().Peers[o.node.Name].Preshared == [claim.Lanes]PresharedState{PresharedAgreed, PresharedAgreed}
		}
		now := time.Now()
		for step := 0; !agreed(all[0], all[1]) || !agreed(all[1], all[0]); step++ {
			now = now.Add(soon)
			if round(t, all, now); !all[0].connected(all[1]) || !all[1].connected(all[0]) || step == 1000 {
				t.Fatalf("seed %d, step %d: the tunnel is broken, or there is no agreement: %+v, %+v", seed, step, all[0].Status(), all[1].Status())
			}
			for i := range queued {
				if random.IntN(3) == 0 {
					all[1-i].post, queued[i] = queued[i], nil
				}
			}
		}
	}
}
