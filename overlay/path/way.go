package path

import "time"

const (
	window  = 20 // the number of small probes that loss is measured over
	enough  = 3  // consecutive lost probes that count as a failure
	lateFor = 5  // a late response is accepted for this many timeouts
)

// probeOutcome records whether a probe was answered or lost.
type outcome uint8

const (
	answered outcome = iota
	lost
)

// sentProbe is a probe that awaits its response.
type shot struct {
	size  int
	at    time.Time
	lost  bool // the timeout has passed, but a late response may still arrive
	whole bool
}

// pathState holds the probing state and measurements for one node.
type way struct {
	config *Config
	target Target
	sizer  sizer
	sent   map[uint64]shot

	next      time.Time // when the next small probe is due
	results   []outcome // outcomes of the most recent small probes
	missed    int       // small probes lost in a row
	asked     time.Time // when the first of those lost probes was sent
	silent    time.Time
	roundTrip time.Duration
	moved     time.Time // when the peer's receive counter last changed
	remade    time.Time
	proved    shot // the largest answered probe that could not have been fragmented

	sampled    time.Time // when the target was last updated
	unchanged  int       // target updates since lastTraffic
	revived    time.Time // when gossip last started to report the node alive
	responsive time.Time
	probed     time.Time
}

func newWay(config *Config, start time.Time) *way {
	return &way{config: config, sizer: sizer{config: config, check: start}, sent: map[uint64]shot{}, next: start, moved: start}
}

func (w *way) follow(now time.Time, target Target) {
	w.sampled = now
	w.unchanged++
	if target.Received != w.target.Received {
		w.moved, w.unchanged = now, 0
	}
	if !w.target.Alive {
		w.revived = now
	}
	w.target = target
	w.sizer.bound(now, target.Limit)
	w.sizer.suspect(now, target.Hint)
	if target.Doubted {
		w.sizer.again(now)
	}
}

// dueSizes returns the sizes of the probes to send now, with 0 for a small probe.
func (w *way) due(now time.Time) []int {
	w.expire(now)
	sizes := w.sizer.due(now)
	if len(sizes) == 0 && now.Before(w.next) {
		return nil
	}
	// Send a small probe along with the large ones. Its response distinguishes an MTU black hole from an outage.
	w.next = now.Add(w.config.Interval)
	return append([]int{0}, sizes...)
}

// shouldWithhold reports whether a probe should count as lost without being sent. WireGuard queues the packets for a
// peer without a session, and wireguard-go uses 64 KiB for each. The keepalive keeps requesting a handshake. Small
// probes continue at first, because target.NoSession may predate a handshake that has just completed.
func (w *way) withholds(s shot) bool {
	return w.target.NoSession && !w.silent.IsZero() && (s.size > 0 || s.at.Sub(w.silent) >= 2*w.config.Patience)
}

func (w *way) expire(now time.Time) {
	for number, s := range w.sent {
		age := now.Sub(s.at)
		if age >= w.config.Timeout && !s.lost {
			s.lost = true
			w.sent[number] = s
			if s.size == 0 {
				w.miss(now, s)
			}
		}
		if age >= lateFor*w.config.Timeout {
			delete(w.sent, number)
		}
	}
}

func (w *way) miss(now time.Time, s shot) {
	w.note(lost)
	w.responsive = time.Time{}
	if w.missed == 0 || s.at.Before(w.asked) {
		w.asked = s.at
	}
	w.missed++
	if w.missed < enough {
		w.next = now
	} else if w.silent.IsZero() {
		w.silent = w.asked
	}
}

func (w *way) note(o outcome) {
	w.results = append(w.results, o)
	if len(w.results) > window {
		w.results = w.results[1:]
	}
}

func (w *way) answer(now time.Time, number uint64) {
	s, known := w.sent[number]
	if !known {
		return
	}
	delete(w.sent, number)
	if !w.silent.IsZero() {
		// The path may have changed during the outage.
		w.sizer.doubt(now)
	}
	w.missed, w.silent = 0, time.Time{}
	if w.responsive.IsZero() {
		w.responsive = now
	}
	if s.size > 0 {
		w.sizer.answer(now, s.size)
		w.prove(s)
		return
	}
	w.sizer.hear()
	if !s.lost {
		w.note(answered)
		w.smooth(now.Sub(s.at))
	}
}

// sendsUnfragmented reports whether this node sends a probe of the given size without fragmenting it. The kernel may
// fragment one above its cached path MTU (the hint), and such a probe confirms nothing.
func (w *way) goesWhole(size int) bool { return size > 0 && size <= w.target.Hint }

// recordConfirmation records an answered probe that was not fragmented. A smaller one replaces the current confirmation
// only after that has become stale.
func (w *way) prove(s shot) {
	if s.whole && (s.size >= w.proved.size || s.at.Sub(w.proved.at) > 2*w.config.Check) {
		w.proved = s
	}
}

func (w *way) smooth(trip time.Duration) {
	if w.roundTrip == 0 {
		w.roundTrip = max(trip, 1)
		return
	}
	w.roundTrip += (trip - w.roundTrip) / 8
}

// nextDeadline returns when the next probe is due or times out.
func (w *way) wake() time.Time {
	wake := w.next
	if check := w.sizer.check; check.Before(wake) && w.target.Limit > 0 {
		wake = check
	}
	for _, s := range w.sent {
		if end := s.at.Add(w.config.Timeout); !s.lost && end.Before(wake) {
			wake = end
		}
	}
	return wake
}

// idleTime returns how long the peer's receive counter was observed not to change. Time without a reading does not
// count, and neither does a single reading, which a CPU-starved agent may have taken long before it was delivered.
func (w *way) idle() time.Duration {
	if w.unchanged < 2 {
		return 0
	}
	return w.sampled.Sub(w.moved)
}

// isUnreachable reports whether a live node has been unresponsive for longer than a restart explains. It waits longer
// while data still arrives from the peer, because then only its agent may be slow.
func (w *way) unreachable() bool {
	if !w.target.Alive || w.silent.IsZero() {
		return false
	}
	patience, silence := w.config.Patience, min(w.sampled.Sub(w.silent), w.sampled.Sub(w.revived))
	return silence >= patience && w.idle() >= 2*patience || silence >= 6*patience
}

func (w *way) remake(now time.Time) bool {
	patience := w.config.Patience
	if w.silent.IsZero() || now.Sub(w.silent) < patience {
		return false
	}
	// Allow one Timeout of tolerance, because the readings are not exactly periodic.
	if w.idle() < patience-w.config.Timeout || now.Sub(w.sampled) > w.config.Interval {
		return false
	}
	if !w.target.Alive || !w.remade.Before(w.silent) {
		return false
	}
	w.remade = now
	return true
}

func (w *way) path(name string) Path {
	p := Path{Node: name, MTU: w.sizer.mtu, RoundTrip: w.roundTrip, Silent: w.silent, Remade: w.remade}
	p.Responsive, p.Probed, p.Unreachable = w.responsive, w.probed, w.unreachable()
	p.Withheld = w.withholds(shot{at: w.next})
	// A confirmation above the current MTU is obsolete.
	if w.proved.size <= p.MTU {
		p.Proved, p.ProvedAt = w.proved.size, w.proved.at
	}
	for _, o := range w.results {
		if o == lost {
			p.Loss++
		}
	}
	if len(w.results) > 0 {
		p.Loss /= float64(len(w.results))
	}
	return p
}
