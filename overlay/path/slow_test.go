package path

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"
)

const (
	pairTick = 50 * time.Millisecond
	pairMTU  = 1440
)

// simPair runs two Tables that probe each other. Both route on lane 0, and each lane delivers in order.
type simPair struct {
	tables [2]*Table
	tick   int
	random *rand.Rand
	// A round trip takes delay, and up to jitter more.
	delay, jitter time.Duration
	dropsOnLane   [Lanes]bool
	sessions      [2][Lanes]LaneSession // as each node has last read them
	arrivals      map[int][]func()      // by tick
	lastArrival   [2][Lanes]int
	received      [2]int64
	packets       int
}

// newSimPair returns a pair that has been idle on a fast path for a minute.
func newSimPair(seed uint64) *simPair {
	p := &simPair{tables: [2]*Table{New(DefaultConfig()), New(DefaultConfig())}, random: rand.New(rand.NewPCG(seed, 0)), arrivals: map[int][]func(){}}
	p.sessions = [2][Lanes]LaneSession{{LaneUp, LaneUp}, {LaneUp, LaneUp}}
	p.runFor(time.Minute + time.Duration(p.random.Int64N(int64(DefaultConfig().MTUCheckInterval))))
	return p
}

func (p *simPair) now() time.Time { return time.Unix(1e9, 0).Add(time.Duration(p.tick) * pairTick) }

func (p *simPair) path() Path { return p.tables[0].Paths()[0] }

func pairName(node int) string { return []string{"east", "west"}[node] }

func (p *simPair) send(to, lane int, arrive func()) {
	p.packets++
	if p.dropsOnLane[lane] {
		return
	}
	oneWay := (p.delay + time.Duration(p.random.Float64()*float64(p.jitter))) / 2
	at := max(p.tick+1, p.tick+int(oneWay/pairTick), p.lastArrival[to][lane])
	p.lastArrival[to][lane] = at
	p.arrivals[at] = append(p.arrivals[at], arrive, func() { p.received[to]++ })
}

func (p *simPair) sendProbe(from int, probe Probe) {
	own, peer := p.tables[from], p.tables[1-from]
	lane, checksLane := probe.Lane()
	if !checksLane {
		p.send(1-from, 0, func() {
			peer.RecordProbe(p.now(), pairName(from), probe.Size)
			p.send(from, 0, func() { own.RecordResponse(p.now(), probe.Node, probe.Number) })
		})
		return
	}
	p.send(1-from, lane, func() {
		for _, back := range peer.RecordLaneProbe(p.now(), pairName(from), probe.Number) {
			p.send(from, back, func() { own.RecordLaneResponse(p.now(), probe.Node, probe.Number, back) })
		}
	})
}

// runFor advances the clock, and returns the number of packets that both nodes have sent meanwhile.
func (p *simPair) runFor(d time.Duration) int {
	before := p.packets
	for range d / pairTick {
		for _, arrive := range p.arrivals[p.tick] {
			arrive()
		}
		for node, table := range p.tables {
			if p.tick%int(DefaultConfig().Interval/pairTick) == 0 {
				table.SetTargets(p.now(), []Target{{
					Name: pairName(1 - node), MaxMTU: pairMTU, Alive: true, ReceivedBytes: p.received[node], Sessions: p.sessions[node],
				}})
			}
			probes, _ := table.DueProbes(p.now())
			for _, probe := range probes {
				p.sendProbe(node, probe)
			}
		}
		p.tick++
	}
	return p.packets - before
}

// TestSlowPathGetsLessThanTwiceTheIdleProbes checks every minute, including the one in which the path becomes slow.
func TestSlowPathGetsLessThanTwiceTheIdleProbes(t *testing.T) {
	for _, c := range []struct{ delay, jitter time.Duration }{
		{delay: 800 * time.Millisecond}, {delay: 1200 * time.Millisecond}, {delay: 3500 * time.Millisecond}, {delay: 8 * time.Second},
		{jitter: 1500 * time.Millisecond}, {jitter: 4 * time.Second}, {jitter: 8 * time.Second}, {delay: 4 * time.Second, jitter: 4 * time.Second},
	} {
		t.Run(fmt.Sprintf("%s and up to %s", c.delay, c.jitter), func(t *testing.T) {
			worst := 0.0
			for seed := range uint64(10) {
				p := newSimPair(seed)
				idle := p.runFor(time.Minute)
				p.delay, p.jitter = c.delay, c.jitter
				for range 5 {
					worst = max(worst, float64(p.runFor(time.Minute))/float64(idle))
				}
				if p.tables[0].LanesChanged() {
					t.Errorf("seed %d: a lane counted as stalled", seed)
				}
				if got := p.path(); got.MTU != pairMTU || !got.UnresponsiveSince.IsZero() {
					t.Errorf("seed %d: got MTU %d and silence since %s, want %d and none", seed, got.MTU, got.UnresponsiveSince, pairMTU)
				}
			}
			t.Logf("the busiest minute has %.2f times the idle traffic", worst)
			if worst >= 2 {
				t.Error("want less than twice")
			}
		})
	}
}

func TestOutageGetsNoMoreThanTheIdleProbes(t *testing.T) {
	p := newSimPair(0)
	idle := p.runFor(time.Minute)
	p.dropsOnLane = [Lanes]bool{true, true}
	p.runFor(time.Minute)
	if got := p.runFor(time.Minute); got > idle {
		t.Errorf("got %d packets in a minute, want at most %d", got, idle)
	}
}

func TestStalledLaneIsDetectedDespiteDelays(t *testing.T) {
	for name, c := range map[string]struct {
		before func(*simPair)
		limit  time.Duration
	}{
		"fast path": {func(*simPair) {}, 10 * time.Second},
		"just after a pause": {func(p *simPair) {
			resume := p.tick + int(8*time.Second/pairTick)
			p.lastArrival[1] = [Lanes]int{resume, resume}
			p.runFor(9 * time.Second)
		}, 10 * time.Second},
		"fast again": {func(p *simPair) {
			p.delay = 8 * time.Second
			p.runFor(time.Minute)
			p.delay = 0
			p.runFor(35 * time.Second)
		}, 10 * time.Second},
		"slow path": {func(p *simPair) { p.delay = 8 * time.Second }, 90 * time.Second},
	} {
		for seed := range uint64(10) {
			p := newSimPair(seed)
			c.before(p)
			p.dropsOnLane[0] = true
			p.runFor(c.limit)
			if got := p.path().Lanes; !got[0].Stalled() || got[1].Stalled() {
				t.Errorf("%s, seed %d: lanes stalled after %s: %t and %t, want only the first", name, seed, c.limit, got[0].Stalled(), got[1].Stalled())
			}
		}
	}
}

func TestPeerIsRecreatedOnlyIfItStaysSilentAfterItsNodeReturns(t *testing.T) {
	w := newSimNetwork(t, Target{Name: "n", MaxMTU: 1440})
	w.pathMTUs["n"] = 0
	recreatedWithin := func(d time.Duration) (count int) {
		for range d / time.Second {
			w.updateTargets()
			w.runFor(time.Second)
			count += len(w.table.PeersToRecreate(w.now))
		}
		return count
	}
	recreatedWithin(time.Minute)
	w.targets[0].Alive = true
	if recreatedWithin(DefaultConfig().RecreateAfter-time.Second) > 0 {
		t.Fatal("the peer was recreated before its node had time to respond")
	}
	if got := recreatedWithin(2 * time.Second); got != 1 {
		t.Errorf("the peer was recreated %d times, want once", got)
	}
}

func TestIdlePathsShareWakeups(t *testing.T) {
	for paths, want := range map[int]int{2: 12, 48: 72} {
		var targets []Target
		for n := range paths {
			targets = append(targets, Target{Name: fmt.Sprint(n, "-node"), MaxMTU: 1440})
		}
		w := newSimNetwork(t, targets...)
		w.runFor(time.Minute)
		wakeups := 0
		for range time.Minute / pairTick {
			before := w.probesSent
			w.runFor(pairTick)
			wakeups += min(w.probesSent-before, 1)
		}
		if wakeups != want {
			t.Errorf("%d paths were probed at %d times in a minute, want %d", paths, wakeups, want)
		}
	}
}

func TestLaneIsNotStalledWhilePeerHasNotReadItsSession(t *testing.T) {
	p := newSimPair(0)
	p.sessions[0][1], p.sessions[1][1] = LaneDown, LaneDown
	p.runFor(10 * time.Second)
	p.sessions[0][1] = LaneUp
	p.runFor(20 * time.Second)
	if p.path().Lanes[1].Stalled() {
		t.Error("the new lane counts as stalled")
	}
}

func TestLaneStaysSuspectWhileTheOtherLaneIsRekeyed(t *testing.T) {
	p := newSimPair(0)
	p.dropsOnLane = [Lanes]bool{true, true}
	p.sessions[0][1] = LaneDown
	p.runFor(10 * time.Second)
	if !p.path().Lanes[0].Suspect {
		t.Error("a round without a response cleared the lane")
	}
	p.runFor(15 * time.Second)
	if p.path().Lanes[0].Suspect {
		t.Error("the lane is still suspect, which prevents its repair")
	}
}
