package path

import (
	"testing"
	"time"
)

// runWithCachedMTU advances the simulation by d. Every two seconds, as an agent would, it sets the first target's
// CachedMTU (the kernel's cached path MTU) to the next value of cachedMTUAt.
func (s *simNetwork) runWithCachedMTU(d time.Duration, cachedMTUAt func(n int) int) {
	s.Helper()
	for n, end := 0, s.now.Add(d); s.now.Before(end); n++ {
		s.targets[0].CachedMTU = cachedMTUAt(n)
		s.updateTargets()
		s.runFor(2 * time.Second)
	}
}

// TestForgedKernelPathMTUDoesNotLowerMTU checks that false cached path MTUs about a healthy
// path leave its MTU unchanged and cost only a few probes.
func TestForgedKernelPathMTUDoesNotLowerMTU(t *testing.T) {
	for name, cachedMTUAt := range map[string]func(n int) int{
		"minimum MTU":           func(int) int { return 576 },
		"steadily decreasing":   func(n int) int { return 1400 - n },
		"alternating":           func(n int) int { return 600 + 100*(n%2) },
		"below the minimum MTU": func(n int) int { return 1 + n },
	} {
		quiet := newSimNetwork(t, Target{Name: "n", MaxMTU: 1440})
		w := newSimNetwork(t, Target{Name: "n", MaxMTU: 1440})
		for _, one := range []*simNetwork{quiet, w} {
			one.runFor(time.Minute)
			one.probesSent = 0
		}
		quiet.runFor(10 * time.Minute)
		for n := range 300 {
			w.runWithCachedMTU(2*time.Second, func(int) int { return cachedMTUAt(n) })
			if got := w.pathTo("n").MTU; got != 1440 {
				t.Fatalf("%s: got MTU %d, want 1440", name, got)
			}
		}
		// In each interval, a cached MTU may cause one small probe and two MTU probes.
		if extra, limit := w.probesSent-quiet.probesSent, 3*int(10*time.Minute/w.table.config.Interval); extra > limit {
			t.Errorf("%s: costs %d probes, at most %d expected", name, extra, limit)
		}
	}
}

// TestKernelPathMTUSpeedsUpMTUDetection checks that the kernel's cached path MTU lets a reduced path MTU
// be found after a few lost probes, even if the cached value is inaccurate.
func TestKernelPathMTUSpeedsUpMTUDetection(t *testing.T) {
	for _, c := range []struct {
		pathMTU, hint, withinSeconds int
		want                         int // the final MTU
	}{
		{1300, 1300, 6, 1300}, {1296, 1296, 6, 1296}, {600, 600, 6, 600}, {1300, 700, 6, 1296}, {1000, 1200, 25, 992}, {1000, 576, 25, 992},
	} {
		w := newSimNetwork(t, Target{Name: "n", MaxMTU: 1440})
		w.runFor(time.Minute + 5*time.Second)
		w.pathMTUs["n"] = c.pathMTU
		w.runWithCachedMTU(time.Duration(c.withinSeconds)*time.Second, func(int) int { return c.hint })
		if got := w.pathTo("n").MTU; got > c.pathMTU {
			t.Errorf("%+v: the MTU is still %d after %d s", c, got, c.withinSeconds)
		}
		w.runWithCachedMTU(30*time.Second, func(int) int { return c.hint })
		if got := w.pathTo("n").MTU; got != c.want {
			t.Errorf("%+v: got final MTU %d", c, got)
		}
	}
}

// TestLowKernelPathMTUDoesNotDelayMTUIncrease checks that an increased path MTU is found although the kernel's cached
// path MTU keeps suggesting a lower one.
func TestLowKernelPathMTUDoesNotDelayMTUIncrease(t *testing.T) {
	w := newSimNetwork(t, Target{Name: "n", MaxMTU: 1440})
	w.pathMTUs["n"] = 1300
	w.runFor(time.Minute)
	w.pathMTUs["n"] = 1440
	w.runWithCachedMTU(w.table.config.MTURaiseInterval+10*time.Second, func(n int) int { return 1280 - n%100 })
	if got := w.pathTo("n").MTU; got != 1440 {
		t.Errorf("found %d, want 1440", got)
	}
}

// TestKernelPathMTUIsIgnoredWhilePeerIsUnresponsive checks that the kernel's cached path MTU does not lower the MTU of
// a path on which no probes are answered.
func TestKernelPathMTUIsIgnoredWhilePeerIsUnresponsive(t *testing.T) {
	w := newSimNetwork(t, Target{Name: "n", MaxMTU: 1440})
	w.runFor(time.Minute)
	w.pathMTUs["n"] = 0
	w.runWithCachedMTU(10*time.Minute, func(n int) int { return 600 + n%500 })
	if got := w.pathTo("n").MTU; got != 1440 {
		t.Errorf("got MTU %d, want 1440", got)
	}
}
