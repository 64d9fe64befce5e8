package engine

import (
	"cmp"
	"time"

	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/preshared"
	"github.com/kithnet/kith/overlay/rotation"
)

// WireGuard reports only the time of a peer's last handshake and a byte counter. A recent handshake does not prove that
// the peer still has the session, and recreating a peer erases both values. This file keeps the history needed to tell
// whether a session works. To "reset" a lane is to recreate its WireGuard peer, which forces a handshake.

const (
	// A handshake initiation can be recognized in the byte counter, because transport messages are padded to 16 bytes
	// and initiations are not (WireGuard paper, sections 5.4.2 and 5.4.6). The MTU limits the padding of large packets,
	// which may therefore be mistaken for an initiation. That can cause a needless handshake, but never a preshared key
	// trial.
	initiationSize   = 148
	transportPadding = 16
	minLimitedPacket = 576

	// secondInitiatorDelay is how long the node that does not normally initiate on an idle lane waits for its peer to
	// do so. The delay keeps the two initiations from crossing.
	initiateAfter = 2 * time.Second
	// sessionEvidenceTTL is how long a handshake or a received packet counts as evidence that the peer has the session.
	activeFor = 10 * time.Second
	// sessionEvidenceWait is how long a pending route move waits for evidence of a working session before the agent
	// forces a handshake.
	evidenceWait = time.Second
	// minResetInterval limits how often a lane is reset, so that two nodes on a slow path cannot interrupt each other's
	// handshakes forever.
	resetEvery = 3 * time.Second
)

// laneHistory records the session activity on one lane to one node since either node last changed that lane's key.
type laneHistory struct {
	pair      preshared.Pair
	observed  time.Time // when received and handshake were last read from the device
	received  int64
	handshake time.Time

	lastHandshake time.Time // survives recreating the peer; initially the time when this history was created
	missingSince  time.Time // when the lane lost its session; zero while it has one
	active        time.Time // when the session was last known to work
	initiated     time.Time // when the peer last definitely sent a handshake initiation
	unanswered    time.Time // arrival of an initiation that has not led to a working session; zero if none
	awaitedSince  time.Time // since when the routes have been waiting to move to this lane; zero if they are not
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
	if received < h.received { // the counter restarted because the peer was recreated
		h.received = 0
	}
	switch arrived := received - h.received; {
	case handshake.After(h.handshake):
		h.active, h.unanswered = handshake, time.Time{}
		if h.resetAt.Equal(h.observed) { // count from now, so that a CPU-starved agent does not keep resetting the lane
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

// requestReset marks the WireGuard peer to be recreated in this step, unless it was reset less than minResetInterval
// ago.
func (h *laneHistory) reset(now time.Time) {
	if now.Sub(h.resetAt) >= resetEvery {
		h.resetAt, h.received, h.unanswered = now, 0, time.Time{}
	}
}

// shouldInitiate reports whether this node must initiate handshakes even if the lane is idle. A node that has lost a
// session must do so, because its peer cannot notice the loss on a lane that carries only keepalives.
func (o other) initiates(lane int, now time.Time) bool {
	h := &o.history.lanes[lane]
	return h.resetAt.Equal(now) || o.lacksSession(lane) && (now.Sub(h.missingSince) >= initiateAfter || now.Sub(h.resetAt) < resetEvery)
}

func (o other) lacksSession(lane int) bool {
	return (o.alive || o.remote) && !o.fresh[lane] && !o.party.Keys[lane].IsZero()
}

// sessionTimersPending reports whether any peer is waiting for a handshake, lane reset, route move or key trial, so
// that the next step must run soon.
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

// restrictMoves clears the handshake times of the lanes that routes must not move to, so that the rotation treats them
// as down. in.Peers and peerViews must be in the same order.
func (l *Lanes) restrictMoves(in rotation.Input, others []other) rotation.Input {
	for i, o := range others {
		p := &in.Peers[i]
		// While only one lane has a preshared key, an outage of that lane must not divert traffic to the unprotected
		// one.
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
