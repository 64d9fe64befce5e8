package path

import (
	"testing"
	"time"
)

// TestCPUStarvedAgentDoesNotRecreatePeer checks that a WireGuard peer is not recreated when the local agent gets too
// little CPU time to read probe responses and WireGuard's counters.
func TestCPUStarvedAgentDoesNotRecreatePeer(t *testing.T) {
	w := newSimNetwork(t, Target{Name: "n", MaxMTU: 1440, Alive: true})
	w.runFor(time.Minute)
	w.targets[0].ReceivedBytes++
	w.updateTargets()
	w.pathMTUs["n"] = 0
	for _, stage := range []string{"no reading", "one delayed reading"} {
		w.runFor(30 * time.Second)
		if stage != "no reading" {
			w.updateTargets()
		}
		if got := w.table.PeersToRecreate(w.now); len(got) > 0 {
			t.Fatalf("%s of the counters: the peer is recreated", stage)
		}
	}
}

func TestNodeIsReportedUnreachableOnlyIfAliveInGossip(t *testing.T) {
	w := newSimNetwork(t, Target{Name: "n", MaxMTU: 1440})
	expect := func(seconds int, unreachable, responsive bool, when string) {
		for range seconds {
			w.runFor(time.Second)
			w.updateTargets()
		}
		if p := w.pathTo("n"); p.Unreachable != unreachable || p.ResponsiveSince.IsZero() == responsive || (len(w.table.Responsive()) == 1) != responsive {
			t.Errorf("%s: %+v", when, p)
		}
	}
	expect(30, false, true, "responding")
	w.pathMTUs["n"] = 0
	expect(7, false, false, "just stopped")
	expect(120, false, false, "down")
	w.targets[0].Alive = true
	expect(5, false, false, "just restarted")
	expect(7, true, false, "alive without a tunnel")
	w.pathMTUs["n"] = 1440
	expect(6, false, true, "recovered")
}
