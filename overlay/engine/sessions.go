package engine

import (
	"cmp"
	"time"

	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/preshared"
	"github.com/kithnet/kith/overlay/rotation"
)

// WireGuard reports only the time of a peer's last handshake and a byte counter. A recent handshake does not prove that the other
// end still has the session, and recreating a peer erases both values. This file keeps the history that decisions need.

const (
	// The byte counter reveals a handshake initiation, because transport messages are padded (WireGuard paper, sections 5.4.2 and
	// 5.4.6). The MTU limits the padding of large packets, which can then cause a needless handshake, but no key trial.
	initiationSize   = 148
	transportPadding = 16
	minLimitedPacket = 576

	// initiateAfter is how long the end that does not normally initiate on an idle lane waits for the other. The delay keeps the
	// two initiations from crossing.
	initiateAfter = 2 * time.Second
	// activeFor is how long a handshake or a received packet counts as evidence that the peer has the session.
	activeFor = 10 * time.Second
	// evidenceWait is how long routes that are due to move wait for such evidence before the agent forces a handshake.
	evidenceWait = time.Second
	// resetEvery limits how often a lane is reset, so that two ends on a slow path cannot interrupt each other forever.
	resetEvery = 3 * time.Second
)

// laneHistory is what this agent has observed of one lane to one node since either end changed its key.
type laneHistory struct {
	pair      preshared.Pair
	observed  time.Time // when received and handshake were read
	received  int64
	handshake time.Time

	lastHandshake time.Time // survives recreating the peer; until the first one, when the observation began
	missingSince  time.Time // since when the lane has had no usable handshake; zero: it has one
	active        time.Time // when the session last worked
	initiated     time.Time // when the peer last certainly sent an initiation
	unanswered    time.Time // when an initiation arrived that no working session has followed; zero: none
	awaitedSince  time.Time // since when the routes have been due to move here; zero: they are not
	resetAt       time.Time
}

// pairHistory is the history of both lanes to one node.
type pairHistory struct {
	lanes [claim.Lanes]laneHistory
	trial keyTrial
}

// observeSessions attaches its updated history to each node, and returns all histories by node name.
func observeSessions(before map[string]*pairHistory, seen Observation, others []other) map[string]*pairHistory {
	received := make(map[claim.Key]int64, len(seen.statuses))
	for _, s := range seen.statuses {
		received[s.Key] = s.ReceivedBytes
	}
	all := make(map[string]*pairHistory, len(others))
	for i := range others {
		o := &others[i]
		if o.history = before[o.Name]; o.history == nil {
			o.history = &pairHistory{}
		}
		all[o.Name] = o.history
		for lane, key := range o.party.Keys {
			h := &o.history.lanes[lane]
			if pair := o.pair(lane); h.pair != pair || h.observed.IsZero() {
				*h = laneHistory{pair: pair, observed: seen.now, received: received[key], lastHandshake: seen.now}
			}
			h.observe(seen.now, received[key], seen.shook[key])
			if o.fresh[lane] {
				h.lastHandshake, h.missingSince = o.shook[lane], time.Time{}
			} else if h.missingSince.IsZero() {
				h.missingSince = seen.now
			}
		}
	}
	return all
}

func (h *laneHistory) observe(now time.Time, received int64, handshake time.Time) {
	if received < h.received { // the peer was recreated
		h.received = 0
	}
	switch arrived := received - h.received; {
	case handshake.After(h.handshake):
		h.active, h.unanswered = handshake, time.Time{}
		if h.resetAt.Equal(h.observed) { // an agent that is starved of CPU time must not reset the lane again and again
			h.active = now
		}
	case arrived == 0:
	case handshake.IsZero() || arrived == initiationSize || arrived == 2*initiationSize:
		h.initiated, h.unanswered = now, cmp.Or(h.unanswered, now)
	case arrived%transportPadding == 0:
		h.active, h.unanswered = h.observed, time.Time{}
	default: // transport messages, and possibly an initiation
		h.active, h.unanswered = h.observed, now
		if arrived < minLimitedPacket {
			h.initiated = now
		}
	}
	h.observed, h.received, h.handshake = now, received, handshake
}

// reset records that the peer is recreated in this step, unless that happened too recently.
func (h *laneHistory) reset(now time.Time) {
	if now.Sub(h.resetAt) >= resetEvery {
		h.resetAt, h.received, h.unanswered = now, 0, time.Time{}
	}
}

// initiates reports whether this end requests handshakes even if the lane is idle. A node that has lost a session must do so,
// because its peer cannot notice the loss on a lane that carries only keepalives.
func (o other) initiates(lane int, now time.Time) bool {
	h := &o.history.lanes[lane]
	return h.resetAt.Equal(now) || o.lacksSession(lane) && (now.Sub(h.missingSince) >= initiateAfter || now.Sub(h.resetAt) < resetEvery)
}

func (o other) lacksSession(lane int) bool {
	return (o.alive || o.remote) && !o.fresh[lane] && !o.party.Keys[lane].IsZero()
}

// sessionsChanging reports whether a timer of this file or of key_recovery.go is about to expire for any node.
func sessionsChanging(others []other, now time.Time) bool {
	for _, o := range others {
		for lane, h := range o.history.lanes {
			waiting := o.lacksSession(lane) && !o.initiates(lane, now) || !h.awaitedSince.IsZero()
			if waiting || o.history.trial.running || h.resetAt.Equal(now) || o.remote && !h.unanswered.IsZero() && now.Sub(h.unanswered) < activeFor {
				return true
			}
		}
	}
	return false
}

// restrictMoves hides the handshakes of the lanes that routes must not move to. in.Peers is in the order of others.
func (l *Lanes) restrictMoves(in rotation.Input, others []other) rotation.Input {
	for i, o := range others {
		p := &in.Peers[i]
		// While one lane has a preshared key, an outage of that lane must not divert traffic to a lane that still lacks its key.
		for lane := range claim.Lanes {
			if l.preshared.onlyProtected(o, lane) {
				p.Handshake[1-lane] = time.Time{}
				if p.Lane < 0 || !o.fresh[1-lane] {
					p.Lane = lane
				}
			}
		}
		next := in.Lane(*p)
		for lane := range claim.Lanes {
			h := &o.history.lanes[lane]
			if lane != next || p.Lane != 1-lane || o.lane < 0 || in.Now.Sub(h.active) < activeFor {
				h.awaitedSince = time.Time{}
				continue
			}
			p.Handshake[lane] = time.Time{}
			if h.awaitedSince.IsZero() {
				h.awaitedSince = in.Now
			} else if in.Now.Sub(h.awaitedSince) >= evidenceWait {
				h.reset(in.Now)
			}
		}
	}
	return in
}
