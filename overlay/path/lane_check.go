package path

import (
	"slices"
	"time"
)

// An ordinary probe follows the route, so its loss does not show whether one lane (WireGuard device) has failed or the
// whole path. A lane check does. In each round it sends a probe on both lanes, and the peer responds to each probe on
// both lanes. Only rounds with a response count, so an outage or a stopped agent never looks like a stalled lane.

// Lanes is the number of WireGuard devices.
const Lanes = 2

// LaneSession says whether a lane (WireGuard device) has a session with a node, and can therefore be probed.
type LaneSession uint8

const (
	LaneDown LaneSession = iota
	// LaneUnprotected has a session without a preshared key, while the other lane has such a key.
	LaneUnprotected
	LaneUp
)

// LaneHealth is the result of checking one lane (WireGuard device) to a node.
type LaneHealth struct {
	// SendStalled and ReceiveStalled mean that the lane lost every probe in that direction while the other lane worked.
	// Each stays set until the lane delivers in that direction again.
	SendStalled, ReceiveStalled bool
	// Suspect means that a check is under way, and has not yet shown that the lane works.
	Suspect bool
	// LastDelivered is when the node last confirmed a probe that was sent on this lane.
	LastDelivered time.Time
}

// Stalled reports whether the lane is stalled in either direction.
func (h LaneHealth) Stalled() bool { return h.SendStalled || h.ReceiveStalled }

// laneProbeFlag is set in the number of each probe of a lane check. The number's lowest bit is then the lane. Both are
// part of the wire format. A response echoes the number, and thus identifies the lane that the probe took.
const laneProbeFlag = 1 << 63

// Lane returns the lane on which p must be sent, or false if p follows the route.
func (p Probe) Lane() (int, bool) { return int(p.Number % Lanes), p.Number&laneProbeFlag != 0 }

// laneDirection tracks one direction of one lane.
type laneDirection struct {
	stalled             bool
	contradictingRounds int  // consecutive rounds whose result contradicts stalled
	delivered           bool // in the current round
}

// endRound counts the current round. The verdict changes after lostProbeThreshold rounds in a row contradict it.
func (d *laneDirection) endRound() {
	if d.delivered != d.stalled {
		d.contradictingRounds = 0
	} else if d.contradictingRounds++; d.contradictingRounds == lostProbeThreshold {
		d.stalled, d.contradictingRounds = !d.stalled, 0
	}
}

// onLateDelivery withdraws the evidence for a stall, because a probe that counted as lost has arrived.
func (d *laneDirection) onLateDelivery() {
	if !d.stalled {
		d.contradictingRounds = 0
	}
}

// rememberedRounds is the number of rounds whose late responses are accepted.
const rememberedRounds = 8

// laneCheck is the state of the lane check with one node.
type laneCheck struct {
	send, receive [Lanes]laneDirection
	lastDelivered [Lanes]time.Time
	lastReceived  [Lanes]time.Time
	lastNotUp     [Lanes]time.Time // when the session was last other than LaneUp

	requested   bool // a first round is due or in flight
	round       uint64
	roundStart  time.Time
	roundActive bool
	probed      [Lanes]LaneSession // the sessions when the round began

	recentStarts     [rememberedRounds]time.Time // by round, modulo the length
	unansweredRounds int                         // consecutive rounds without a response, since the sessions last changed
}

func (c *laneCheck) health() (out [Lanes]LaneHealth) {
	for lane := range out {
		send, receive := c.send[lane], c.receive[lane]
		out[lane] = LaneHealth{
			SendStalled: send.stalled, ReceiveStalled: receive.stalled, LastDelivered: c.lastDelivered[lane],
			Suspect: c.requested || send.contradictingRounds > 0 || receive.contradictingRounds > 0,
		}
	}
	return out
}

// endRound evaluates the current round, and reports whether a verdict has changed.
func (c *laneCheck) endRound() (changed bool) {
	answered := c.send[0].delivered || c.send[1].delivered
	for lane := range Lanes {
		for _, d := range []*laneDirection{&c.send[lane], &c.receive[lane]} {
			before := d.stalled
			if d.delivered || answered && c.probed[lane] == LaneUp {
				d.endRound()
			} else {
				d.contradictingRounds = 0
			}
			d.delivered, changed = false, changed || d.stalled != before
		}
	}
	c.unansweredRounds++
	if answered {
		c.unansweredRounds = 0
	}
	c.requested, c.roundActive = false, false
	return changed
}

// lossIsRecent reports whether probes are being lost, and the latest round began within RecreateAfter of the first.
func (ps *pathState) lossIsRecent() bool {
	return ps.consecutiveLosses > 0 && ps.lanes.roundStart.Sub(ps.firstLossSentAt) < ps.config.RecreateAfter
}

// mayExplainLoss reports whether a lane has not worked in both directions since a recent loss began, while only the
// other lane was being rekeyed. A round without a response then does not clear the lane.
func (ps *pathState) mayExplainLoss(lane int) bool {
	c, since := &ps.lanes, ps.firstLossSentAt
	worked := c.lastDelivered[lane].After(since) && c.lastReceived[lane].After(since)
	onlyOtherRekeyed := c.lastNotUp[1-lane].After(since) && !c.lastNotUp[lane].After(since)
	return ps.lossIsRecent() && onlyOtherRekeyed && !worked && ps.lastRecreated.Before(since)
}

// nextLaneRound returns when the current round ends or the next one begins, or false if the lanes need no check.
func (ps *pathState) nextLaneRound() (time.Time, bool) {
	c, h, losing := &ps.lanes, ps.lanes.health(), ps.consecutiveLosses > 0
	timeout := ps.timing.timeout()
	if c.roundActive || h[0].Suspect || h[1].Suspect {
		return c.roundStart.Add(timeout), true
	}
	wait := max(ps.config.Interval, 2*timeout)
	if ps.lossIsRecent() {
		// The wait doubles while neither lane responds, because the node may be overloaded.
		wait = min(wait, timeout<<min(c.unansweredRounds, lostProbeThreshold))
	}
	needed := losing
	for lane, health := range h {
		unchecked := ps.target.Sessions[lane] == LaneUp && health.LastDelivered.IsZero()
		needed = needed || unchecked || health.Stalled()
	}
	return c.roundStart.Add(wait), needed
}

func (ps *pathState) laneRoundDue(now time.Time) bool {
	at, needed := ps.nextLaneRound()
	return needed && !now.Before(at)
}

func (t *Table) appendLaneProbes(probes []Probe, ps *pathState, now time.Time) []Probe {
	c := &ps.lanes
	if c.roundActive && ps.laneRoundDue(now) && c.endRound() {
		t.lanesChanged = true
		ps.nextSmallProbe = now.Add(t.config.Timeout) // probe again once the routes have moved
	}
	if !ps.laneRoundDue(now) {
		return probes
	}
	c.round++
	c.roundStart, c.roundActive = now, true
	c.recentStarts[c.round%rememberedRounds] = now
	c.probed = ps.target.Sessions
	for lane, session := range c.probed {
		if session != LaneDown {
			probes = append(probes, Probe{Node: ps.target.Name, Number: c.probeNumber(lane), Unprotected: session == LaneUnprotected})
		}
	}
	return probes
}

func (c *laneCheck) probeNumber(lane int) uint64 {
	return laneProbeFlag | (c.round*Lanes + uint64(lane))
}

// RecordLaneResponse records a node's response to a probe of a lane check. arrival is the lane that carried it.
func (t *Table) RecordLaneResponse(now time.Time, node string, number uint64, arrival int) {
	lane, checksLane := Probe{Number: number}.Lane()
	ps := t.paths[node]
	if ps == nil || !checksLane {
		return
	}
	c, round := &ps.lanes, (number&^laneProbeFlag)/Lanes
	if round == 0 || round > c.round || c.round-round >= rememberedRounds {
		return
	}
	ps.timing.observe(now, c.recentStarts[round%rememberedRounds])
	c.lastDelivered[lane], c.lastReceived[arrival] = now, now
	if round < c.round || !c.roundActive {
		c.send[lane].onLateDelivery()
		c.receive[arrival].onLateDelivery()
		return
	}
	c.send[lane].delivered, c.receive[arrival].delivered = true, true
	if c.send[1-lane].delivered && c.receive[1-arrival].delivered {
		c.requested = false // both lanes work, so nothing needs to wait for the timeout
	}
}

// RecordLaneProbe records that a probe of a node's lane check has arrived, and returns the lanes on which to respond.
// It starts a check in return, because the node may leave a stalled lane before this node has lost a probe on it.
//
// The result includes the lane that carried the probe. That lane has a session, even if a slow agent has not read it
// yet. Without a response on it, the node would consider the lane stalled.
func (t *Table) RecordLaneProbe(now time.Time, node string, number uint64) (lanes []int) {
	arrival, _ := Probe{Number: number}.Lane()
	ps := t.paths[node]
	if ps == nil {
		return []int{arrival}
	}
	if _, checking := ps.nextLaneRound(); !checking && now.Sub(ps.lanes.roundStart) >= t.config.Interval {
		ps.lanes.requested, ps.idleUntil = true, time.Time{}
	}
	for lane, session := range ps.target.Sessions {
		if session != LaneDown {
			lanes = append(lanes, lane)
		}
	}
	if !slices.Contains(lanes, arrival) {
		lanes = append(lanes, arrival)
	}
	return lanes
}

// LanesChanged reports whether a lane has stalled or recovered since the previous call.
func (t *Table) LanesChanged() bool {
	changed := t.lanesChanged
	t.lanesChanged = false
	return changed
}
