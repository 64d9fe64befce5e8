package path

import (
	"slices"
	"time"
)

const (
	lossWindow         = 20 // the number of minimum-size ("small") probes over which loss is measured
	lostProbeThreshold = 3  // consecutive lost probes that count as a failure
)

// probeOutcome records whether a probe was answered or lost.
type probeOutcome uint8

const (
	probeAnswered probeOutcome = iota
	probeLost
)

// sentProbe is a probe that awaits its response.
type sentProbe struct {
	number       uint64
	size         int
	sentAt       time.Time
	timedOut     bool // the timeout has passed, but a late response may still arrive
	unfragmented bool
}

// pathState holds the probing state and measurements for one node.
type pathState struct {
	config   *Config
	timing   *timing
	target   Target
	search   mtuSearch
	lanes    laneCheck
	inFlight []sentProbe
	listedIn uint64 // the value of Table.updates when the node was last a target
	// idleUntil caches nextDeadline, so that a scan skips this path. A new target or a response resets it.
	idleUntil time.Time

	firstProbe        time.Time      // when the first probe was due
	nextSmallProbe    time.Time      // when the next small probe is due
	recentOutcomes    []probeOutcome // outcomes of the most recent small probes
	consecutiveLosses int            // the number of consecutive small probes that were lost
	firstLossSentAt   time.Time      // when the first probe in the current series of losses was sent
	unresponsiveSince time.Time
	roundTrip         time.Duration
	lastTraffic       time.Time // when the peer's receive counter last changed
	lastRecreated     time.Time
	confirmedProbe    sentProbe // the largest answered probe that could not have been fragmented

	lastUpdate        time.Time // when the target was last updated
	idleUpdates       int       // the number of target updates since the receive counter last changed
	aliveSince        time.Time // when gossip last started to report the node alive
	lastFailedPing    time.Time
	responsiveSince   time.Time
	lastProbeReceived time.Time
}

func newPathState(config *Config, start time.Time) *pathState {
	shared := &timing{config: config}
	return &pathState{
		config: config, timing: shared, search: mtuSearch{config: config, timing: shared, nextCheck: start},
		firstProbe: start, nextSmallProbe: start, lastTraffic: start,
	}
}

func (ps *pathState) updateTarget(now time.Time, target Target) {
	ps.lastUpdate, ps.idleUntil = now, time.Time{}
	ps.idleUpdates++
	if target.ReceivedBytes != ps.target.ReceivedBytes {
		ps.lastTraffic, ps.idleUpdates = now, 0
	}
	if !ps.target.Alive {
		ps.aliveSince = now
	}
	if target.PingFailed {
		ps.lastFailedPing = now
	}
	if target.Sessions != ps.target.Sessions {
		ps.lanes.unansweredRounds = 0
	}
	for lane, session := range ps.target.Sessions {
		if session != LaneUp || target.Sessions[lane] != LaneUp {
			ps.lanes.lastNotUp[lane] = now
		}
	}
	// A rotation may move the routes off a lane that has just stalled before any probe is lost. The next rotation must
	// know of that stall, so the lanes are checked when a rekeyed lane comes up.
	if target.Sessions != ps.target.Sessions && target.Sessions == [Lanes]LaneSession{LaneUp, LaneUp} {
		ps.lanes.requested = true
	}
	ps.target = target
	ps.search.setLimit(now, target.MaxMTU)
	wasSearching := ps.search.searching
	ps.search.handleCachedMTU(now, target.CachedMTU)
	if target.MTUContradicted {
		ps.search.recheckMTU(now)
	}
	if ps.search.searching && !wasSearching {
		// A probe from before the ICMP error does not refute the error.
		ps.inFlight = slices.DeleteFunc(ps.inFlight, func(s sentProbe) bool { return s.size > 0 })
	}
}

// dueSizes returns the sizes of the probes to send now. Size 0 means a minimum-size ("small") probe.
func (ps *pathState) dueSizes(now time.Time) []int {
	ps.expireProbes(now)
	var sizes []int
	if ps.probesMTU() {
		sizes = ps.search.dueSizes(now)
	}
	if len(sizes) == 0 && now.Before(ps.nextSmallProbe) {
		return nil
	}
	origin := ps.timing.batch
	if ps.responsiveSince.IsZero() {
		// The probe may start a handshake, which fails if the peer starts one at the same time.
		origin = ps.firstProbe
	}
	ps.nextSmallProbe = ps.timing.lastTickWithin(now, ps.config.Interval, origin)
	// Send a small probe along with the large ones. If only the small probe is answered, the path has an MTU black hole
	// rather than an outage.
	return append([]int{0}, sizes...)
}

// probesMTU reports whether the MTU is being checked. An unresponsive path would lose probes of every size.
func (ps *pathState) probesMTU() bool { return ps.target.MaxMTU > 0 && ps.unresponsiveSince.IsZero() }

// shouldWithhold reports whether a probe should count as lost without being sent. Probes to an unresponsive peer
// without a session are withheld to save memory: WireGuard queues them, and wireguard-go uses 64 KiB for each. They are
// not needed to trigger a handshake, because the keepalive does that. Probes are still sent early in the outage,
// because a handshake may have completed since target.NoSession was read.
func (ps *pathState) shouldWithhold(s sentProbe) bool {
	return ps.target.NoSession && !ps.unresponsiveSince.IsZero() && s.sentAt.Sub(ps.unresponsiveSince) >= 2*ps.config.RecreateAfter
}

func (ps *pathState) expireProbes(now time.Time) {
	for i, s := range ps.inFlight {
		if !s.timedOut && now.Sub(s.sentAt) >= ps.timing.timeout() {
			ps.inFlight[i].timedOut = true
			if s.size == 0 {
				ps.recordLoss(now, s)
			}
		}
	}
	ps.inFlight = slices.DeleteFunc(ps.inFlight, func(s sentProbe) bool { return now.Sub(s.sentAt) >= lateResponseTimeouts*ps.config.Timeout })
}

func (ps *pathState) recordLoss(now time.Time, s sentProbe) {
	ps.recordOutcome(probeLost)
	ps.responsiveSince = time.Time{}
	if ps.consecutiveLosses == 0 || s.sentAt.Before(ps.firstLossSentAt) {
		ps.firstLossSentAt = s.sentAt
	}
	ps.lanes.requested = ps.lanes.requested || ps.consecutiveLosses == 0
	ps.consecutiveLosses++
	if ps.consecutiveLosses < lostProbeThreshold {
		ps.nextSmallProbe = now
	} else if ps.unresponsiveSince.IsZero() {
		ps.unresponsiveSince = ps.firstLossSentAt
	}
}

func (ps *pathState) recordOutcome(o probeOutcome) {
	ps.recentOutcomes = append(ps.recentOutcomes, o)
	if len(ps.recentOutcomes) > lossWindow {
		ps.recentOutcomes = ps.recentOutcomes[1:]
	}
}

func (ps *pathState) onResponse(now time.Time, number uint64) {
	i := slices.IndexFunc(ps.inFlight, func(s sentProbe) bool { return s.number == number })
	if i < 0 {
		return
	}
	s := ps.inFlight[i]
	ps.inFlight = slices.Delete(ps.inFlight, i, i+1)
	ps.timing.observe(now, s.sentAt)
	ps.idleUntil = time.Time{}
	if !ps.unresponsiveSince.IsZero() {
		// The path may have changed during the outage.
		ps.search.restartSearch(now)
	}
	ps.consecutiveLosses, ps.unresponsiveSince = 0, time.Time{}
	if ps.responsiveSince.IsZero() {
		ps.responsiveSince = now
	}
	if s.size > 0 {
		ps.search.onResponse(now, s.size)
		ps.recordConfirmation(s)
		return
	}
	if !s.timedOut {
		ps.recordOutcome(probeAnswered)
		ps.updateRoundTrip(now.Sub(s.sentAt))
	}
}

// sendsUnfragmented reports whether this node sends a probe of the given size without fragmenting it. The kernel may
// fragment a probe that exceeds its cached path MTU, and a fragmented probe does not confirm the path
// MTU.
func (ps *pathState) sendsUnfragmented(size int) bool { return size > 0 && size <= ps.target.CachedMTU }

// recordConfirmation records an answered, unfragmented probe as the confirmed MTU. A smaller probe replaces the current
// confirmation only after that confirmation has become stale.
func (ps *pathState) recordConfirmation(s sentProbe) {
	if s.unfragmented && (s.size >= ps.confirmedProbe.size || s.sentAt.Sub(ps.confirmedProbe.sentAt) > 2*ps.config.MTUCheckInterval) {
		ps.confirmedProbe = s
	}
}

func (ps *pathState) updateRoundTrip(trip time.Duration) {
	if ps.roundTrip == 0 {
		ps.roundTrip = max(trip, 1)
		return
	}
	ps.roundTrip += (trip - ps.roundTrip) / 8
}

// nextDeadline returns when the next probe is due or times out.
func (ps *pathState) nextDeadline() time.Time {
	wake := ps.nextSmallProbe
	if check := ps.search.nextCheck; check.Before(wake) && ps.probesMTU() {
		wake = check
	}
	if round, needed := ps.nextLaneRound(); needed && round.Before(wake) {
		wake = round
	}
	for _, s := range ps.inFlight {
		if end := s.sentAt.Add(ps.timing.timeout()); !s.timedOut && end.Before(wake) {
			wake = end
		}
	}
	return wake
}

// idleTime returns how long the peer's receive counter has been seen not to change. The time since the last reading
// does not count. It returns 0 until there are two unchanged readings, because on a CPU-starved agent a single reading
// may be much older than the update that delivered it.
func (ps *pathState) idleTime() time.Duration {
	if ps.idleUpdates < 2 {
		return 0
	}
	return ps.lastUpdate.Sub(ps.lastTraffic)
}

// isUnreachable reports whether a node that is alive in gossip has been unresponsive for longer than an agent restart
// takes. It waits longer while data still arrives from the peer, because the tunnel then works and the peer's agent may
// merely be slow.
func (ps *pathState) isUnreachable() bool {
	if !ps.target.Alive || ps.unresponsiveSince.IsZero() {
		return false
	}
	timeout, unresponsiveFor := ps.config.RecreateAfter, min(ps.lastUpdate.Sub(ps.unresponsiveSince), ps.lastUpdate.Sub(ps.aliveSince))
	return unresponsiveFor >= timeout && ps.idleTime() >= 2*timeout || unresponsiveFor >= 6*timeout
}

// tryMarkForRecreation reports whether the node's WireGuard peer should be recreated now, and if so records the time,
// so that it returns true only once per outage.
func (ps *pathState) tryMarkForRecreation(now time.Time) bool {
	if !ps.target.Alive || !ps.lastRecreated.Before(ps.unresponsiveSince) {
		return false
	}
	timeout := ps.config.RecreateAfter
	if ps.unresponsiveSince.IsZero() || now.Sub(ps.unresponsiveSince) < timeout {
		return false
	}
	// Silence while the node itself was unreachable says nothing about its sessions.
	if now.Sub(ps.aliveSince) < timeout || now.Sub(ps.lastFailedPing) < timeout {
		return false
	}
	// Allow one Config.Timeout of tolerance, because the receive counter is not read at exact intervals.
	if ps.idleTime() < timeout-ps.config.Timeout || now.Sub(ps.lastUpdate) > ps.config.Interval {
		return false
	}
	ps.lastRecreated = now
	return true
}

func (ps *pathState) snapshot(name string) Path {
	p := Path{Node: name, MTU: ps.search.mtu, RoundTrip: ps.roundTrip, UnresponsiveSince: ps.unresponsiveSince, RecreatedAt: ps.lastRecreated}
	p.ResponsiveSince = ps.responsiveSince
	p.Lanes = ps.lanes.health()
	for lane := range p.Lanes {
		p.Lanes[lane].Suspect = p.Lanes[lane].Suspect || ps.mayExplainLoss(lane)
	}
	p.LastProbeReceived = ps.lastProbeReceived
	p.Unreachable = ps.isUnreachable()
	p.ProbesSuspended = ps.shouldWithhold(sentProbe{sentAt: ps.nextSmallProbe})
	// A confirmation above the current MTU is obsolete.
	if ps.confirmedProbe.size <= p.MTU {
		p.ConfirmedMTU, p.ConfirmedAt = ps.confirmedProbe.size, ps.confirmedProbe.sentAt
	}
	for _, o := range ps.recentOutcomes {
		if o == probeLost {
			p.Loss++
		}
	}
	if len(ps.recentOutcomes) > 0 {
		p.Loss /= float64(len(ps.recentOutcomes))
	}
	return p
}
