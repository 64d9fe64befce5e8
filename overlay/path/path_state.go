package path

import "time"

const (
	lossWindow           = 20 // the number of small probes that loss is measured over
	lostProbeThreshold   = 3  // consecutive lost probes that count as a failure
	lateResponseTimeouts = 5  // a late response is accepted for this many timeouts
)

// probeOutcome records whether a probe was answered or lost.
type probeOutcome uint8

const (
	probeAnswered probeOutcome = iota
	probeLost
)

// sentProbe is a probe that awaits its response.
type sentProbe struct {
	size         int
	sentAt       time.Time
	timedOut     bool // the timeout has passed, but a late response may still arrive
	unfragmented bool
}

// pathState holds the probing state and measurements for one node.
type pathState struct {
	config   *Config
	target   Target
	search   mtuSearch
	inFlight map[uint64]sentProbe

	nextSmallProbe    time.Time      // when the next small probe is due
	recentOutcomes    []probeOutcome // outcomes of the most recent small probes
	consecutiveLosses int            // small probes lost in a row
	firstLossSentAt   time.Time      // when the first of those lost probes was sent
	unresponsiveSince time.Time
	roundTrip         time.Duration
	lastTraffic       time.Time // when the peer's receive counter last changed
	lastRecreated     time.Time
	confirmedProbe    sentProbe // the largest answered probe that could not have been fragmented

	lastUpdate        time.Time // when the target was last updated
	idleUpdates       int       // target updates since lastTraffic
	aliveSince        time.Time // when gossip last started to report the node alive
	responsiveSince   time.Time
	lastProbeReceived time.Time
}

func newPathState(config *Config, start time.Time) *pathState {
	return &pathState{config: config, search: mtuSearch{config: config, nextCheck: start}, inFlight: map[uint64]sentProbe{}, nextSmallProbe: start, lastTraffic: start}
}

func (w *pathState) updateTarget(now time.Time, target Target) {
	w.lastUpdate = now
	w.idleUpdates++
	if target.Received != w.target.Received {
		w.lastTraffic, w.idleUpdates = now, 0
	}
	if !w.target.Alive {
		w.aliveSince = now
	}
	w.target = target
	w.search.setLimit(now, target.Limit)
	w.search.handleHint(now, target.Hint)
	if target.Doubted {
		w.search.recheckMTU(now)
	}
}

// dueSizes returns the sizes of the probes to send now, with 0 for a small probe.
func (w *pathState) dueSizes(now time.Time) []int {
	w.expireProbes(now)
	sizes := w.search.dueSizes(now)
	if len(sizes) == 0 && now.Before(w.nextSmallProbe) {
		return nil
	}
	// Send a small probe along with the large ones. Its response distinguishes an MTU black hole from an outage.
	w.nextSmallProbe = now.Add(w.config.Interval)
	return append([]int{0}, sizes...)
}

// shouldWithhold reports whether a probe should count as lost without being sent. WireGuard queues the packets for a
// peer without a session, and wireguard-go uses 64 KiB for each. The keepalive keeps requesting a handshake. Small
// probes continue at first, because target.NoSession may predate a handshake that has just completed.
func (w *pathState) shouldWithhold(s sentProbe) bool {
	return w.target.NoSession && !w.unresponsiveSince.IsZero() && (s.size > 0 || s.sentAt.Sub(w.unresponsiveSince) >= 2*w.config.Patience)
}

func (w *pathState) expireProbes(now time.Time) {
	for number, s := range w.inFlight {
		age := now.Sub(s.sentAt)
		if age >= w.config.Timeout && !s.timedOut {
			s.timedOut = true
			w.inFlight[number] = s
			if s.size == 0 {
				w.recordLoss(now, s)
			}
		}
		if age >= lateResponseTimeouts*w.config.Timeout {
			delete(w.inFlight, number)
		}
	}
}

func (w *pathState) recordLoss(now time.Time, s sentProbe) {
	w.recordOutcome(probeLost)
	w.responsiveSince = time.Time{}
	if w.consecutiveLosses == 0 || s.sentAt.Before(w.firstLossSentAt) {
		w.firstLossSentAt = s.sentAt
	}
	w.consecutiveLosses++
	if w.consecutiveLosses < lostProbeThreshold {
		w.nextSmallProbe = now
	} else if w.unresponsiveSince.IsZero() {
		w.unresponsiveSince = w.firstLossSentAt
	}
}

func (w *pathState) recordOutcome(o probeOutcome) {
	w.recentOutcomes = append(w.recentOutcomes, o)
	if len(w.recentOutcomes) > lossWindow {
		w.recentOutcomes = w.recentOutcomes[1:]
	}
}

func (w *pathState) onResponse(now time.Time, number uint64) {
	s, known := w.inFlight[number]
	if !known {
		return
	}
	delete(w.inFlight, number)
	if !w.unresponsiveSince.IsZero() {
		// The path may have changed during the outage.
		w.search.restartSearch(now)
	}
	w.consecutiveLosses, w.unresponsiveSince = 0, time.Time{}
	if w.responsiveSince.IsZero() {
		w.responsiveSince = now
	}
	if s.size > 0 {
		w.search.onResponse(now, s.size)
		w.recordConfirmation(s)
		return
	}
	w.search.onSmallResponse()
	if !s.timedOut {
		w.recordOutcome(probeAnswered)
		w.updateRoundTrip(now.Sub(s.sentAt))
	}
}

// sendsUnfragmented reports whether this node sends a probe of the given size without fragmenting it. The kernel may
// fragment one above its cached path MTU (the hint), and such a probe confirms nothing.
func (w *pathState) sendsUnfragmented(size int) bool { return size > 0 && size <= w.target.Hint }

// recordConfirmation records an answered probe that was not fragmented. A smaller one replaces the current confirmation
// only after that has become stale.
func (w *pathState) recordConfirmation(s sentProbe) {
	if s.unfragmented && (s.size >= w.confirmedProbe.size || s.sentAt.Sub(w.confirmedProbe.sentAt) > 2*w.config.Check) {
		w.confirmedProbe = s
	}
}

func (w *pathState) updateRoundTrip(trip time.Duration) {
	if w.roundTrip == 0 {
		w.roundTrip = max(trip, 1)
		return
	}
	w.roundTrip += (trip - w.roundTrip) / 8
}

// nextDeadline returns when the next probe is due or times out.
func (w *pathState) nextDeadline() time.Time {
	wake := w.nextSmallProbe
	if check := w.search.nextCheck; check.Before(wake) && w.target.Limit > 0 {
		wake = check
	}
	for _, s := range w.inFlight {
		if end := s.sentAt.Add(w.config.Timeout); !s.timedOut && end.Before(wake) {
			wake = end
		}
	}
	return wake
}

// idleTime returns how long the peer's receive counter was observed not to change. Time without a reading does not
// count, and neither does a single reading, which a CPU-starved agent may have taken long before it was delivered.
func (w *pathState) idleTime() time.Duration {
	if w.idleUpdates < 2 {
		return 0
	}
	return w.lastUpdate.Sub(w.lastTraffic)
}

// isUnreachable reports whether a live node has been unresponsive for longer than a restart explains. It waits longer
// while data still arrives from the peer, because then only its agent may be slow.
func (w *pathState) isUnreachable() bool {
	if !w.target.Alive || w.unresponsiveSince.IsZero() {
		return false
	}
	timeout, unresponsiveFor := w.config.Patience, min(w.lastUpdate.Sub(w.unresponsiveSince), w.lastUpdate.Sub(w.aliveSince))
	return unresponsiveFor >= timeout && w.idleTime() >= 2*timeout || unresponsiveFor >= 6*timeout
}

func (w *pathState) tryMarkForRecreation(now time.Time) bool {
	timeout := w.config.Patience
	if w.unresponsiveSince.IsZero() || now.Sub(w.unresponsiveSince) < timeout {
		return false
	}
	// Allow one Timeout of tolerance, because the readings are not exactly periodic.
	if w.idleTime() < timeout-w.config.Timeout || now.Sub(w.lastUpdate) > w.config.Interval {
		return false
	}
	if !w.target.Alive || !w.lastRecreated.Before(w.unresponsiveSince) {
		return false
	}
	w.lastRecreated = now
	return true
}

func (w *pathState) snapshot(name string) Path {
	p := Path{Node: name, MTU: w.search.mtu, RoundTrip: w.roundTrip, Silent: w.unresponsiveSince, Remade: w.lastRecreated}
	p.Responsive = w.responsiveSince
	p.Probed = w.lastProbeReceived
	p.Unreachable = w.isUnreachable()
	p.Withheld = w.shouldWithhold(sentProbe{sentAt: w.nextSmallProbe})
	// A confirmation above the current MTU is obsolete.
	if w.confirmedProbe.size <= p.MTU {
		p.Proved, p.ProvedAt = w.confirmedProbe.size, w.confirmedProbe.sentAt
	}
	for _, o := range w.recentOutcomes {
		if o == probeLost {
			p.Loss++
		}
	}
	if len(w.recentOutcomes) > 0 {
		p.Loss /= float64(len(w.recentOutcomes))
	}
	return p
}
