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
// whether a session works. A "lane" is one of the two WireGuard devices. To "reset" a lane is to recreate the peer on
// that device, which forces a handshake.

const (
	// A received handshake initiation can be recognized from the growth of the byte counter, because transport messages
	// are padded to a multiple of 16 bytes and initiations are not (WireGuard paper, sections 5.4.2 and 5.4.6).
	//
	// A packet of minMTULimitedPacket bytes or more may have its padding cut short by the MTU, and can then be mistaken
	// for an initiation. That mistake can cause a needless handshake, but never a trial handshake without the preshared
	// key (see key_recovery.go).
	handshakeInitiationSize  = 148
	transportPaddingMultiple = 16
	minMTULimitedPacket      = 576

	// secondInitiatorDelay is how long a node waits for its peer to initiate a handshake on an idle lane before it
	// initiates one itself. It applies to the node that is not normally the initiator, and keeps the two nodes from
	// initiating at once.
	secondInitiatorDelay = 2 * time.Second
	// sessionEvidenceTTL is how long a handshake or a received packet counts as evidence that the peer has the session.
	sessionEvidenceTTL = 10 * time.Second
	// sessionEvidenceWait is how long routes that are due to move to a lane wait for evidence that the lane's session
	// works. After that the agent forces a handshake.
	sessionEvidenceWait = time.Second
	// minResetInterval limits how often a lane is reset, so that two nodes on a slow path cannot interrupt each other's
	// handshakes forever.
	minResetInterval = 3 * time.Second
)

// laneHistory records the session activity on one lane to one node since either node last changed that lane's key.
type laneHistory struct {
	keyPair         preshared.KeyPair
	observedAt      time.Time // when receivedBytes and deviceHandshake were last read from the device
	receivedBytes   int64
	sentBytes       int64
	deviceHandshake time.Time

	// last handshake, kept even if the peer is recreated; initially the creation time of this history
	lastHandshake  time.Time
	noSessionSince time.Time // when the lane lost its session; zero while it has one
	lastActive     time.Time // when the session was last known to work
	lastData       time.Time // when a transport message last arrived
	lastInitiation time.Time // when the peer last definitely sent a handshake initiation
	// when a handshake initiation arrived that has not led to a working session; zero if there is none
	initiationPendingSince time.Time
	// since when the routes have been waiting to move to this lane; zero if they are not
	movePendingSince time.Time
	resetAt          time.Time

	stalledSince time.Time // zero unless the lane is stalled
	awaitsCheck  bool      // the verdict on whether the lane is stalled is pending
	keepPeer     bool      // the lane may be stalled, so its WireGuard peer must not be removed; see stalled_lanes.go
}

// peerHistory is the history of both lanes to one node.
type peerHistory struct {
	lanes     [claim.Lanes]laneHistory
	trial     keylessHandshakeTrial
	firstSeen time.Time

	firstContact firstContact
	hadTunnel    bool // see Lanes.hasHadTunnel
}

// observeSessions updates each peer's session history from seen, and sets the history field of each peerView. It
// returns all histories by node name.
func observeSessions(before map[string]*peerHistory, observed Observation, peerViews []peerView) map[string]*peerHistory {
	type counters struct{ received, sent int64 }
	bytes := make(map[claim.Key]counters, len(observed.peerStatuses))
	for _, s := range observed.peerStatuses {
		bytes[s.Key] = counters{s.ReceivedBytes, s.SentBytes}
	}
	all := make(map[string]*peerHistory, len(peerViews))
	for i := range peerViews {
		peer := &peerViews[i]
		if peer.history = before[peer.Name]; peer.history == nil {
			peer.history = &peerHistory{}
		}
		all[peer.Name] = peer.history
		for lane, key := range peer.presharedPeer.RemoteKeys {
			h := &peer.history.lanes[lane]
			if pair := peer.keyPair(lane); h.keyPair != pair || h.observedAt.IsZero() {
				*h = laneHistory{keyPair: pair, observedAt: observed.now, receivedBytes: bytes[key].received, lastHandshake: observed.now}
			}
			h.observe(observed.now, bytes[key].received, observed.lastHandshakes[key])
			h.sentBytes = bytes[key].sent
			if delivered := peer.probe.Lanes[lane].LastDelivered; peer.hasSession[lane] && delivered.After(h.lastActive) {
				h.lastActive = delivered
			}
			if peer.hasSession[lane] {
				h.lastHandshake, h.noSessionSince = peer.lastHandshake[lane], time.Time{}
			} else if h.noSessionSince.IsZero() {
				h.noSessionSince = observed.now
			}
		}
	}
	return all
}

func (h *laneHistory) observe(now time.Time, received int64, handshake time.Time) {
	if received < h.receivedBytes { // the counter restarted because the peer was recreated
		h.receivedBytes = 0
	}
	switch arrived := received - h.receivedBytes; {
	case handshake.After(h.deviceHandshake):
		h.lastActive, h.initiationPendingSince = handshake, time.Time{}
		// If the lane was reset in the previous step, count the session as active now rather than at the handshake.
		// Otherwise a CPU-starved agent would find every handshake already too old, and keep resetting the lane.
		if h.resetAt.Equal(h.observedAt) {
			h.lastActive = now
		}
	case arrived == 0:
	case handshake.IsZero() || arrived == handshakeInitiationSize || arrived == 2*handshakeInitiationSize:
		h.lastInitiation, h.initiationPendingSince = now, cmp.Or(h.initiationPendingSince, now)
	case arrived%transportPaddingMultiple == 0:
		h.lastActive, h.lastData, h.initiationPendingSince = h.observedAt, now, time.Time{}
	default: // transport messages arrived, and possibly a handshake initiation too
		h.lastActive, h.lastData, h.initiationPendingSince = h.observedAt, now, now
		if arrived < minMTULimitedPacket {
			h.lastInitiation = now
		}
	}
	h.observedAt = now
	h.receivedBytes = received
	h.deviceHandshake = handshake
}

// requestReset marks the WireGuard peer to be recreated in this step, unless it was reset less than minResetInterval
// ago or may be stalled.
func (h *laneHistory) requestReset(now time.Time) {
	if !h.keepPeer && now.Sub(h.resetAt) >= minResetInterval {
		h.resetAt = now
		h.receivedBytes = 0
		h.initiationPendingSince = time.Time{}
	}
}

// shouldInitiate reports whether this node must initiate handshakes on a lane even if the lane is idle. A node that has
// lost a session must initiate, because its peer cannot notice the loss on a lane that carries only keepalives.
func (v peerView) shouldInitiate(lane int, now time.Time) bool {
	h := &v.history.lanes[lane]
	return h.resetAt.Equal(now) || v.lacksSession(lane) && (now.Sub(h.noSessionSince) >= secondInitiatorDelay || now.Sub(h.resetAt) < minResetInterval)
}

// receivedDataInSession reports whether a transport message has arrived on a lane since its last handshake.
func (v peerView) receivedDataInSession(lane int) bool {
	return v.hasSession[lane] && (v.history.lanes[lane].lastData.After(v.lastHandshake[lane]) || v.probe.Lanes[lane].LastDelivered.After(v.lastHandshake[lane]))
}

func (v peerView) lacksSession(lane int) bool {
	return (v.alive || v.remoteSite) && !v.hasSession[lane] && !v.presharedPeer.RemoteKeys[lane].IsZero()
}

// sessionTimersPending reports whether any peer is waiting for a handshake, lane reset, route move or key trial, so
// that the next step must run soon.
func sessionTimersPending(peerViews []peerView, now time.Time) bool {
	for _, peer := range peerViews {
		if peer.isNew() {
			return true
		}
		for lane, h := range peer.history.lanes {
			waiting := peer.lacksSession(lane) && !peer.shouldInitiate(lane, now) || !h.movePendingSince.IsZero()
			initiated := peer.remoteSite && !h.initiationPendingSince.IsZero() && now.Sub(h.initiationPendingSince) < sessionEvidenceTTL
			inUse := lane == peer.routeLane && peer.hasSession[lane] && !peer.probe.ResponsiveSince.IsZero()
			expiring := inUse && now.Sub(peer.lastHandshake[lane]) >= rotation.RejectAfterTime-idleStepInterval
			if waiting || initiated || expiring || peer.history.trial.running || h.resetAt.Equal(now) {
				return true
			}
		}
	}
	return false
}

// restrictRouteMoves keeps routes from moving to a lane that lacks a preshared key while the other lane has one, or
// whose session is not known to work. It clears those lanes' handshake times, so that the rotation treats the lanes as
// down. It resets a lane if routes have waited too long for it. in.Peers and peerViews must be in the same order.
func (l *Lanes) restrictRouteMoves(in rotation.Input, peerViews []peerView) rotation.Input {
	for i, peer := range peerViews {
		p := &in.Peers[i]
		// While only one lane has a preshared key, an outage of that lane must not divert traffic to the unprotected
		// one.
		for lane := range claim.Lanes {
			if l.preshared.isOnlyProtectedLane(peer, lane) {
				p.Handshake[1-lane] = time.Time{}
				if p.Lane < 0 || !peer.hasSession[1-lane] {
					p.Lane = lane
				}
			}
		}
		next := in.SendingLane(*p)
		for lane := range claim.Lanes {
			h := &peer.history.lanes[lane]
			// Routes that work wait for the verdict on a lane that may be stalled.
			awaitsCheck := h.awaitsCheck && p.PresharedKeyReady[1-lane] && peer.hasSession[1-lane] && !p.Handshake[1-lane].IsZero()
			if lane != next || p.Lane != 1-lane || peer.routeLane < 0 || !awaitsCheck && in.Now.Sub(h.lastActive) < sessionEvidenceTTL {
				h.movePendingSince = time.Time{}
				continue
			}
			p.Handshake[lane] = time.Time{}
			if h.movePendingSince.IsZero() || awaitsCheck {
				h.movePendingSince = in.Now
			} else if in.Now.Sub(h.movePendingSince) >= sessionEvidenceWait {
				h.requestReset(in.Now)
			}
		}
	}
	return in
}
