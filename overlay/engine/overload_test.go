package engine

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
)

// TestPartitionKeepsWireGuardPeers requires that no peer is recreated, either before gossip has noticed a partition or
// after the partition has healed. The sessions then carry traffic again at once.
func TestPartitionKeepsWireGuardPeers(t *testing.T) {
	forSeeds(t, 6, []topology{"nn", "nnn", "nnnn"}, func(s *simulation) {
		s.runToSteadyState()
		separated := func(a, b *simNode) bool { return a.index%2 != b.index%2 }
		start, length := s.syncClock(), s.randomDuration(20*time.Second, 40*time.Second)
		healed := s.now + length
		for _, n := range s.nodes {
			n.agent.tracker.PingFails = func(node string) bool { return s.now < healed && separated(n, s.nodeNamed(node)) }
		}
		s.inject(0, length, s.dropPackets("partition", linkFault{loss: 1, matches: separated}))
		s.runFor(length + 30*time.Second)
		for _, n := range s.nodes {
			for _, p := range n.agent.prober.Paths() {
				if p.RecreatedAt.After(start) {
					s.fail("%s recreated its peer %s after %s", n.name, p.Node, p.RecreatedAt.Sub(start))
				}
			}
		}
		s.verifyNoLossAfter(healed)
	})
}

func TestStarvedEngineRestsMostOfTheTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const reconcileTime, length = 100 * time.Millisecond, 30 * time.Second
		f := newFakeInputs()
		for i := 1; i <= 39; i++ {
			ips := kithtest.Addrs(fmt.Sprint("192.0.2.", i))
			f.nodes = append(f.nodes, overlay.Node{
				// fakeClaims derives the keys from one character, and adds ten for the second lane.
				Name: fmt.Sprintf("n%c", '0'+i+(i-1)/10*10), PodCIDRs: kithtest.Prefixes(fmt.Sprintf("10.244.%d.0/24", i)), InternalIPs: ips, Addresses: ips,
			})
		}
		e, busy := newTestEngine(f), time.Duration(0)
		e.OnReconciled = func() {
			time.Sleep(reconcileTime)
			busy += reconcileTime
			f.nodesChanged <- struct{}{}
		}
		ctx, cancel := context.WithTimeout(t.Context(), length)
		defer cancel()
		if err := e.Run(ctx); err != nil {
			t.Fatal(err)
		}
		if busy > length/10 {
			t.Errorf("the engine reconciled for %s of %s, want at most a tenth", busy, length)
		}
	})
}
