package path

import (
	"testing"
	"time"
)

// confirmedMTU returns the confirmed MTU of the path to node n, and the age of the probe that confirmed it.
func (s *simNetwork) confirmedMTU() (int, time.Duration) {
	s.Helper()
	p := s.pathTo("n")
	return p.ConfirmedMTU, s.now.Sub(p.ConfirmedAt)
}

// TestPathMTUStaysConfirmedUnderPacketLoss checks that probes keep confirming the full MTU often enough on a path with
// 5% loss.
func TestPathMTUStaysConfirmedUnderPacketLoss(t *testing.T) {
	w := newSimNetwork(t, Target{Name: "n", MaxMTU: 1440, CachedMTU: 1440})
	w.lossRate = 0.05
	w.runFor(time.Minute)
	stale := 0
	for range 600 {
		w.runFor(time.Second)
		if size, age := w.confirmedMTU(); size != 1440 || age > 3*w.table.config.MTUCheckInterval {
			stale++
		}
	}
	if stale > 12 {
		t.Errorf("in %d of 600 seconds the full MTU was not confirmed, want at most 12", stale)
	}
}

// TestFragmentableProbesDoNotConfirmPathMTU checks the probes that are larger than the kernel's cached path MTU
// (Target.CachedMTU), which the local kernel may fragment. They count toward Path.MTU, but not Path.ConfirmedMTU.
func TestFragmentableProbesDoNotConfirmPathMTU(t *testing.T) {
	for _, cachedMTU := range []int{0, 576, 1300, 1439} {
		w := newSimNetwork(t, Target{Name: "n", MaxMTU: 1440, CachedMTU: cachedMTU})
		for range 120 {
			w.runFor(time.Second)
			if size, _ := w.confirmedMTU(); size > cachedMTU {
				t.Fatalf("cached MTU %d: got confirmed MTU %d, want at most the cached one", cachedMTU, size)
			}
		}
		if got := w.pathTo("n").MTU; got != 1440 {
			t.Errorf("cached MTU %d: got MTU %d, want 1440", cachedMTU, got)
		}
		w.targets[0].CachedMTU = 1440
		w.updateTargets()
		w.runFor(2 * w.table.config.MTUCheckInterval)
		if size, _ := w.confirmedMTU(); size != 1440 {
			t.Errorf("after the cached MTU rose: got confirmed MTU %d, want 1440", size)
		}
	}
}

// TestConfirmedMTUFollowsShrinkingPath checks that after the path MTU drops, the old MTU soon stops being confirmed and
// the new MTU is confirmed, even if the kernel's cached path MTU (Target.CachedMTU) stays high.
func TestConfirmedMTUFollowsShrinkingPath(t *testing.T) {
	for n := range 50 {
		w := newSimNetwork(t, Target{Name: "n", MaxMTU: 1440, CachedMTU: 1440})
		w.runFor(time.Minute + time.Duration(n)*200*time.Millisecond)
		pathMTU := minMTU + 16*(n+1)
		w.pathMTUs["n"] = pathMTU
		w.runFor(30 * time.Second)
		if size, _ := w.confirmedMTU(); size > pathMTU {
			t.Errorf("real MTU %d: got confirmed MTU %d", pathMTU, size)
		}
		w.runFor(30 * time.Second)
		if size, age := w.confirmedMTU(); size != expectedMTU(1440, pathMTU) || age > 2*w.table.config.MTUCheckInterval {
			t.Errorf("real MTU %d: got confirmed MTU %d from %s ago", pathMTU, size, age)
		}
	}
}

// TestPathMTUIsNotReconfirmedWithoutResponses checks that the time of the last MTU confirmation does not advance while
// the peer is unresponsive.
func TestPathMTUIsNotReconfirmedWithoutResponses(t *testing.T) {
	w := newSimNetwork(t, Target{Name: "n", MaxMTU: 1440, CachedMTU: 1440})
	w.runFor(time.Minute)
	w.pathMTUs["n"] = 0
	w.runFor(time.Minute)
	if size, age := w.confirmedMTU(); age < 30*time.Second {
		t.Errorf("after a minute without responses, MTU %d was confirmed only %s ago", size, age)
	}
}

// TestICMPErrorTriggersImmediateMTUProbe checks that a reduced path MTU is found within a few lost probes once an ICMP
// error contradicts the confirmed MTU (Target.MTUContradicted).
func TestICMPErrorTriggersImmediateMTUProbe(t *testing.T) {
	for n := range 20 {
		w := newSimNetwork(t, Target{Name: "n", MaxMTU: 1440, CachedMTU: 1440})
		w.runFor(time.Minute + time.Duration(n)*500*time.Millisecond)
		w.targets[0].MTUContradicted = true
		w.pathMTUs["n"] = 1300
		for range 3 {
			w.updateTargets()
			w.runFor(2 * time.Second)
		}
		if got := w.pathTo("n").MTU; got > 1300 {
			t.Errorf("got MTU %d 6 s after the first ICMP error, want at most 1300", got)
		}
	}
}

func TestForgedICMPErrorsDoNotLowerMTU(t *testing.T) {
	quiet, w := newSimNetwork(t, Target{Name: "n", MaxMTU: 1440, CachedMTU: 1440}), newSimNetwork(t, Target{Name: "n", MaxMTU: 1440, CachedMTU: 1440})
	for _, one := range []*simNetwork{quiet, w} {
		one.runFor(time.Minute)
		one.probesSent = 0
	}
	quiet.runFor(10 * time.Minute)
	for range 300 {
		w.targets[0].MTUContradicted = true
		w.updateTargets()
		w.runFor(2 * time.Second)
		if p := w.pathTo("n"); p.MTU != 1440 || p.ConfirmedMTU != 1440 {
			t.Fatalf("got path %+v, want a confirmed MTU of 1440", p)
		}
	}
	if extra, limit := w.probesSent-quiet.probesSent, 5*int(10*time.Minute/w.table.config.Interval); extra > limit {
		t.Errorf("costs %d probes, at most %d expected", extra, limit)
	}
}
