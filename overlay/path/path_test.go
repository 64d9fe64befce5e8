package path

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

// simNetwork runs a Table against simulated paths, each with its own MTU, on a virtual clock.
type simNetwork struct {
	*testing.T
	table          *Table
	now            time.Time
	targets        []Target
	pathMTUs       map[string]int // the real MTU by node name; 0 drops all probes
	lossRate       float64        // the fraction of probes that are lost at random
	random         *rand.Rand
	probesSent     int
	pendingReplies []reply
}

type reply struct {
	at     time.Time
	node   string
	number uint64
}

const simRoundTrip = 30 * time.Millisecond

func newSimNetwork(t *testing.T, targets ...Target) *simNetwork {
	w := &simNetwork{
		T: t, table: New(DefaultConfig()), now: time.Unix(1e9, 0), targets: targets,
		pathMTUs: map[string]int{}, random: rand.New(rand.NewPCG(1, 2)),
	}
	for _, target := range targets {
		w.pathMTUs[target.Name] = target.MaxMTU
	}
	w.updateTargets()
	return w
}

func (s *simNetwork) updateTargets() { s.table.SetTargets(s.now, s.targets) }

// runFor advances the virtual clock by d, sending probes and delivering their responses.
func (s *simNetwork) runFor(d time.Duration) {
	end := s.now.Add(d)
	for {
		probes, next := s.table.DueProbes(s.now)
		if !next.After(s.now) {
			s.Fatalf("at %s, Due returned the next time %s, want a later one", s.now, next)
		}
		s.probesSent += len(probes)
		for _, p := range probes {
			if limit := s.pathMTUs[p.Node]; limit > 0 && p.Size <= limit && s.random.Float64() >= s.lossRate {
				s.pendingReplies = append(s.pendingReplies, reply{s.now.Add(simRoundTrip), p.Node, p.Number})
			}
		}
		if len(s.pendingReplies) > 0 && s.pendingReplies[0].at.Before(next) {
			next = s.pendingReplies[0].at
		}
		if next.After(end) {
			s.now = end
			return
		}
		s.now = next
		for len(s.pendingReplies) > 0 && !s.pendingReplies[0].at.After(s.now) {
			s.table.RecordResponse(s.now, s.pendingReplies[0].node, s.pendingReplies[0].number)
			s.pendingReplies = s.pendingReplies[1:]
		}
	}
}

func (s *simNetwork) pathTo(node string) Path {
	s.Helper()
	for _, p := range s.table.Paths() {
		if p.Node == node {
			return p
		}
	}
	s.Fatalf("no path to %s", node)
	return Path{}
}

// expectedMTU returns the MTU that a search should find on a path with the given probe size limit and real MTU.
func expectedMTU(limit, pathMTU int) int {
	if pathMTU >= limit {
		return limit
	}
	return max(minMTU, pathMTU-pathMTU%sizeStep)
}

func TestSearchFindsPathMTU(t *testing.T) {
	for _, limit := range []int{576, 1200, 1216, 1420, 1440, 8920, 8940, 65475} {
		for n := range 200 {
			pathMTU := minMTU + n*(limit+100-minMTU)/199
			w := newSimNetwork(t, Target{Name: "n", MaxMTU: limit})
			w.pathMTUs["n"] = pathMTU
			w.runFor(30 * time.Second)
			if got, want := w.pathTo("n").MTU, expectedMTU(limit, pathMTU); got != want {
				t.Errorf("limit %d, real MTU %d: found %d, want %d", limit, pathMTU, got, want)
			}
		}
	}
}

// TestMTUBlackHoleIsDetectedInTime lowers the path MTU at varying times, and checks that the new MTU is found within 30
// seconds.
func TestMTUBlackHoleIsDetectedInTime(t *testing.T) {
	var worst time.Duration
	for n := range 100 {
		w := newSimNetwork(t, Target{Name: "n", MaxMTU: 8940})
		w.runFor(time.Minute + time.Duration(n)*100*time.Millisecond)
		pathMTU := minMTU + w.random.IntN(8940-minMTU)
		w.pathMTUs["n"] = pathMTU
		start := w.now
		for w.pathTo("n").MTU > pathMTU {
			w.runFor(100 * time.Millisecond)
			if w.now.Sub(start) > 30*time.Second {
				t.Fatalf("real MTU %d: the reported MTU is still %d after %s", pathMTU, w.pathTo("n").MTU, w.now.Sub(start))
			}
		}
		worst = max(worst, w.now.Sub(start))
		if got, want := w.pathTo("n").MTU, expectedMTU(8940, pathMTU); got != want {
			t.Errorf("real MTU %d: found %d, want %d", pathMTU, got, want)
		}
	}
	t.Logf("found within %s", worst)
}

func TestIncreasedPathMTUIsDetected(t *testing.T) {
	w := newSimNetwork(t, Target{Name: "n", MaxMTU: 1440})
	w.pathMTUs["n"] = 1300
	w.runFor(time.Minute)
	w.pathMTUs["n"] = 1400
	w.runFor(w.table.config.MTURaiseInterval)
	if got := w.pathTo("n").MTU; got != 1392 {
		t.Errorf("found %d, want 1392", got)
	}
}

// TestRaisedLimitStartsSearch raises the MTU of the local link and of the network, on a path that carried less than the
// local link.
func TestRaisedLimitStartsSearch(t *testing.T) {
	w := newSimNetwork(t, Target{Name: "n", MaxMTU: 1340})
	w.pathMTUs["n"] = 1300
	w.runFor(time.Minute)
	w.pathMTUs["n"], w.targets[0].MaxMTU = 1440, 1440
	w.updateTargets()
	w.runFor(time.Second)
	if got := w.pathTo("n").MTU; got != 1440 {
		t.Errorf("got MTU %d, want 1440", got)
	}
}

// runWithPeerProbes advances the simulation by a minute, in which the peer "n" checks the given MTU as an agent would.
func (s *simNetwork) runWithPeerProbes(size int) {
	for end := s.now.Add(time.Minute); s.now.Before(end); s.runFor(s.table.config.MTUCheckInterval) {
		s.table.RecordProbe(s.now, "n", 44)
		s.table.RecordProbe(s.now, "n", size)
	}
}

// TestLargerProbeFromPeerStartsSearch lowers and raises the MTU of the peer's link twice within
// Config.MTURaiseInterval.
func TestLargerProbeFromPeerStartsSearch(t *testing.T) {
	w := newSimNetwork(t, Target{Name: "n", MaxMTU: 1440})
	for step, mtu := range []int{1340, 1440, 1340, 1440} {
		w.pathMTUs["n"] = mtu
		w.runWithPeerProbes(mtu)
		if got, want := w.pathTo("n").MTU, expectedMTU(1440, mtu); got != want {
			t.Errorf("step %d: got MTU %d, want %d", step, got, want)
		}
	}
}

func TestAsymmetricPathIsNotSearchedRepeatedly(t *testing.T) {
	probesSent := func(peerSize int) int {
		w := newSimNetwork(t, Target{Name: "n", MaxMTU: 1440})
		w.pathMTUs["n"] = 1296
		w.runWithPeerProbes(peerSize)
		w.probesSent = 0
		w.runWithPeerProbes(peerSize)
		return w.probesSent
	}
	if got, want := probesSent(1440), probesSent(1296); got > want+2 { // the periodic probes may be out of phase
		t.Errorf("got %d probes in a minute, want about %d as on a symmetric path", got, want)
	}
}

func TestPathMTUNeverExceedsLocalLimit(t *testing.T) {
	w := newSimNetwork(t, Target{Name: "n", MaxMTU: 8940})
	w.runFor(time.Minute)
	for _, limit := range []int{1440, 8940, 1420} {
		w.targets[0].MaxMTU = limit
		w.updateTargets()
		if got := w.pathTo("n").MTU; got > limit {
			t.Errorf("limit %d: got MTU %d", limit, got)
		}
		w.runFor(time.Minute)
		if got := w.pathTo("n").MTU; got != min(limit, 8940) {
			t.Errorf("limit %d: got MTU %d a minute later", limit, got)
		}
	}
}

func TestUnresponsivePathKeepsItsMTU(t *testing.T) {
	w := newSimNetwork(t, Target{Name: "n", MaxMTU: 1440})
	w.pathMTUs["n"] = 1300
	w.runFor(time.Minute)
	w.pathMTUs["n"] = 0
	w.runFor(time.Hour)
	if p := w.pathTo("n"); p.MTU != 1296 || p.UnresponsiveSince.IsZero() || p.Loss != 1 {
		t.Errorf("after an hour without responses: %+v", p)
	}
	w.pathMTUs["n"] = 1440
	w.runFor(30 * time.Second)
	if p := w.pathTo("n"); p.MTU != 1440 || !p.UnresponsiveSince.IsZero() {
		t.Errorf("after the outage: %+v", p)
	}
	never := newSimNetwork(t, Target{Name: "n", MaxMTU: 1440})
	never.pathMTUs["n"] = 0
	never.runFor(time.Hour)
	if p := never.pathTo("n"); p.MTU != 0 || p.UnresponsiveSince.IsZero() || p.RoundTrip != 0 {
		t.Errorf("without any response: %+v", p)
	}
}

func TestPathReportsRoundTripAndLoss(t *testing.T) {
	w := newSimNetwork(t, Target{Name: "n", MaxMTU: 1440})
	w.runFor(time.Minute)
	if p := w.pathTo("n"); p.RoundTrip != simRoundTrip || p.Loss != 0 {
		t.Errorf("a lossless path: %+v", p)
	}
	w.lossRate = 0.3
	w.runFor(10 * time.Minute)
	if p := w.pathTo("n"); p.Loss < 0.05 || p.Loss > 0.7 || p.RoundTrip != simRoundTrip {
		t.Errorf("a path with 30%% loss: %+v", p)
	}
}

// TestRandomLossRarelyLowersMTU checks over six hours that loss independent of packet size is rarely mistaken for an
// MTU black hole.
func TestRandomLossRarelyLowersMTU(t *testing.T) {
	w := newSimNetwork(t, Target{Name: "n", MaxMTU: 1440})
	w.lossRate = 0.1
	w.runFor(time.Minute)
	var lower, rounds int
	for range 6 * 60 {
		w.runFor(time.Minute)
		rounds++
		if w.pathTo("n").MTU < 1440 {
			lower++
		}
	}
	if lower > rounds/20 {
		t.Errorf("in %d of %d minutes the MTU was too low", lower, rounds)
	}
}

func TestPeerIsRecreatedOncePerOutage(t *testing.T) {
	const half = 30 * time.Second
	tests := map[string]struct {
		change  func(*Target, int)
		pathMTU int
		want    int
	}{
		"unresponsive":       {func(*Target, int) {}, 0, 1},
		"dead in gossip":     {func(t *Target, _ int) { t.Alive = false }, 0, 0},
		"bytes still arrive": {func(t *Target, n int) { t.ReceivedBytes = int64(n) }, 0, 0},
		"responsive":         {func(*Target, int) {}, 1440, 0},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			w := newSimNetwork(t, Target{Name: "n", MaxMTU: 1440, Alive: true})
			w.runFor(half)
			recreated := 0
			for range 2 {
				w.pathMTUs["n"] = test.pathMTU
				for n := range 60 {
					test.change(&w.targets[0], n)
					w.updateTargets()
					w.runFor(time.Second)
					recreated += len(w.table.PeersToRecreate(w.now))
				}
				if recreated != test.want {
					t.Fatalf("recreated the peer %d times, want %d", recreated, test.want)
				}
				w.pathMTUs["n"] = 1440
				w.runFor(half)
				recreated = 0
			}
		})
	}
}

func TestUnresponsivePeerIsRecreatedWithin20Seconds(t *testing.T) {
	w := newSimNetwork(t, Target{Name: "n", MaxMTU: 1440, Alive: true})
	w.runFor(time.Minute)
	w.pathMTUs["n"] = 0
	start := w.now
	for len(w.table.PeersToRecreate(w.now)) == 0 {
		w.updateTargets()
		if w.runFor(time.Second); w.now.Sub(start) > 20*time.Second {
			t.Fatal("the peer was not recreated after 20 seconds without responses")
		}
	}
	if p := w.pathTo("n"); p.RecreatedAt != w.now {
		t.Errorf("recreated the peer at %s, but got path %+v", w.now, p)
	}
}

// TestProbeRateIsBounded checks the number of probes in the steady state, and when all paths become MTU black holes at
// once.
func TestProbeRateIsBounded(t *testing.T) {
	const nodes = 300
	var targets []Target
	for n := range nodes {
		targets = append(targets, Target{Name: fmt.Sprintf("n%d", n), MaxMTU: 1440})
	}
	w := newSimNetwork(t, targets...)
	w.runFor(time.Minute)
	w.probesSent = 0
	w.runFor(3 * time.Minute)
	if each := float64(w.probesSent) / nodes / 180; each > 0.45 {
		t.Errorf("%.2f packets a second for each node", each)
	} else {
		t.Logf("%.2f packets a second for each node", each)
	}
	for name := range w.pathMTUs {
		w.pathMTUs[name] = 1300
	}
	w.probesSent = 0
	w.runFor(30 * time.Second)
	if each := w.probesSent / nodes; each > 80 {
		t.Errorf("got %d probes per node to find the lower MTU, want at most 80", each)
	}
}

func TestProbeResultsDoNotDependOnTargetOrder(t *testing.T) {
	var targets []Target
	for n := range 20 {
		targets = append(targets, Target{Name: fmt.Sprintf("n%d", n), MaxMTU: 1440})
	}
	shuffled := slices.Clone(targets)
	rand.Shuffle(len(shuffled), func(i, j int) { shuffled[i], shuffled[j] = shuffled[j], shuffled[i] })
	a, b := newSimNetwork(t, targets...), newSimNetwork(t, shuffled...)
	a.runFor(time.Minute)
	b.runFor(time.Minute)
	if diff := cmp.Diff(a.table.Paths(), b.table.Paths()); diff != "" || a.probesSent != b.probesSent {
		t.Errorf("%d and %d packets, paths differ:\n%s", a.probesSent, b.probesSent, diff)
	}
}

func TestUnsolicitedResponsesAreIgnored(t *testing.T) {
	w := newSimNetwork(t, Target{Name: "n", MaxMTU: 1440}, Target{Name: "m", MaxMTU: 1440})
	w.runFor(time.Minute)
	before := w.table.Paths()
	w.table.RecordResponse(w.now, "n", 1<<40)
	w.table.RecordResponse(w.now, "n", 1)
	w.table.RecordResponse(w.now, "x", 1)
	if diff := cmp.Diff(before, w.table.Paths()); diff != "" {
		t.Errorf("(-before +after):\n%s", diff)
	}
	w.targets = w.targets[:1]
	w.updateTargets()
	if got := w.table.Paths(); len(got) != 1 || got[0].Node != "n" {
		t.Errorf("got paths %v after removing m, want only n", got)
	}
}

func TestPeerWithoutSessionIsNotProbed(t *testing.T) {
	w := newSimNetwork(t, Target{Name: "b", MaxMTU: 1440, NoSession: true})
	w.pathMTUs["b"] = 0
	w.runFor(time.Minute)
	before := w.probesSent
	if w.runFor(time.Hour); w.probesSent != before || w.pathTo("b").UnresponsiveSince.IsZero() || !w.pathTo("b").ProbesSuspended {
		t.Errorf("%d more probes were sent, and the path is %+v", w.probesSent-before, w.pathTo("b"))
	}
	w.pathMTUs["b"], w.targets[0].NoSession = 1440, false
	if w.updateTargets(); w.pathTo("b").ProbesSuspended {
		t.Error("packets are withheld after a handshake")
	}
	if w.runFor(20 * time.Second); !w.pathTo("b").UnresponsiveSince.IsZero() || w.pathTo("b").MTU != 1440 {
		t.Errorf("after a handshake the path is %+v", w.pathTo("b"))
	}
}
