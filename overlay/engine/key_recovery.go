package engine

import (
	"time"

	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/rotation"
)

// Between sites, preshared keys are negotiated through the tunnel. If one node loses its preshared keys, no handshake
// completes and neither node can request new keys, so the other node must discard its keys too. It must not do that
// merely because the peer is unresponsive, since an outage or an attacker could be the cause. It runs a "trial"
// instead: it briefly removes the preshared key from one lane (one of the two WireGuard devices), and discards the key
// only if a handshake then completes.
//
// The node with the lower name runs trials only on lane 0, and the other node only on lane 1. If both nodes still have
// their keys, their trials therefore never meet and complete a handshake without a key.

const (
	// handshakeCompletionWait is how long to wait, in addition to two round trips, for a received handshake initiation
	// to result in a session.
	handshakeCompletionWait = time.Second
	// handshakeRetryInterval is WireGuard's Rekey-Timeout. A later handshake belongs to another initiation.
	handshakeRetryInterval = 5 * time.Second
	// keyTrialDuration is how long a trial removes the preshared key. It leaves time for the remote node to recreate
	// its own WireGuard peer and initiate again, in case the first initiation is lost or both nodes initiate at once.
	keyTrialDuration = 3 * time.Second
	// probeRecoveryWait is how long after a handshake the probes may still report the peer as unresponsive.
	probeRecoveryWait = 5 * time.Second
	// A trial normally starts when the peer's handshake initiations arrive. But WireGuard sends no initiation for five
	// seconds after each handshake response, so a peer that keeps responding may never initiate. The peer forces
	// an initiation by recreating its WireGuard peer. Both nodes infer initiations from byte counters, and can miss
	// them. A trial therefore also starts without any initiation once there has been no handshake for
	// unpromptedTrialsAfter, and repeats every unpromptedTrialInterval.
	unpromptedTrialsAfter   = rotation.RejectAfterTime + keyFailureTimeout
	unpromptedTrialInterval = 10 * time.Second
)

// keylessHandshakeTrial is the state of the latest attempt to complete a handshake with a peer without the preshared
// key.
type keylessHandshakeTrial struct {
	started time.Time
	running bool
}

// trialLane returns the lane on which this node runs trials with the given peer.
func (l *Lanes) trialLane(peer peerView) int {
	if l.self < peer.Name {
		return 0
	}
	return 1
}

// recoverFromPeerKeyLoss discards the preshared keys shared with a node in another site if that node has lost its
// copies. It also restarts handshakes that do not complete.
func (l *Lanes) recoverFromPeerKeyLoss(peer peerView, observed Observation) {
	trial, lane := &peer.history.trial, l.trialLane(peer)
	switch {
	case trial.running && peer.keylessSession[lane]:
		trial.running = false
		// The handshake succeeded without a key, so the peer has lost its keys. Discard the other lane's key too,
		// except in two cases. If the peer never used the trial lane's key, it may not have received that key, or may
		// have given up on it. If the other lane has completed a handshake during the trial, the peer still has that
		// lane's key.
		if l.preshared.usedByPeer[peer.keyPair(lane)] && !peer.lastHandshake[1-lane].After(trial.started) {
			l.preshared.discard(peer, 1-lane, "the node has lost its preshared keys")
			peer.history.lanes[1-lane].requestReset(observed.now)
		}
		l.preshared.discard(peer, lane, "the node completed a handshake without it")
	case trial.running:
		trial.running = observed.now.Sub(trial.started) < keyTrialDuration
		if !trial.running {
			peer.history.lanes[lane].resetAt = observed.now
		}
	case peer.remoteSite:
		l.restartHandshakes(peer, observed.now)
	}
	for lane := range claim.Lanes {
		if peer.remoteSite && !trial.running && l.peerLostOnlyPresharedKey(peer, lane) {
			l.preshared.discard(peer, lane, "the node sends on the lane that has no preshared key")
		}
	}
}

// handshakeRoundTrip estimates how long a handshake with the peer takes. Probes cannot measure that before a session
// lasts, so it also considers the handshakes that followed recent resets. Without them, two nodes on a slow path would
// interrupt each other's handshakes forever.
func (v peerView) handshakeRoundTrip(now time.Time) time.Duration {
	roundTrip := v.probe.RoundTrip
	for lane, h := range v.history.lanes {
		took := v.lastHandshake[lane].Sub(h.resetAt)
		if took < handshakeRetryInterval && now.Sub(h.resetAt) < pathDeadAfter {
			roundTrip = max(roundTrip, took)
		}
	}
	return roundTrip
}

// restartHandshakes recreates the WireGuard peer on each lane where the remote node's handshake initiations lead to no
// session, and starts a trial if the remote node is unresponsive. Recreating the peer sends an initiation immediately,
// which prompts the remote node to run its own trial.
func (l *Lanes) restartHandshakes(peer peerView, now time.Time) {
	lanes, trialLane := &peer.history.lanes, l.trialLane(peer)
	roundTrip := peer.handshakeRoundTrip(now)
	// Simultaneous initiations cancel each other, so the two nodes wait for different times.
	wait := time.Duration(1+trialLane) * (handshakeCompletionWait + 2*roundTrip)
	unresponsive := peer.probe.ResponsiveSince.IsZero()
	var failing [claim.Lanes]bool
	for lane, h := range lanes {
		timedOut := !h.initiationPendingSince.IsZero() && now.Sub(h.initiationPendingSince) >= wait
		// The peer completes a handshake first, and may move its routes to the lane before this node has the session.
		mayCarryTraffic := peer.hasSession[lane] || now.Sub(h.lastInitiation) < 2*roundTrip
		failing[lane] = timedOut && (unresponsive || !mayCarryTraffic)
	}
	overdue := false
	if unresponsive && now.Sub(lanes[0].lastActive) >= pathDeadAfter && now.Sub(lanes[1].lastActive) >= pathDeadAfter {
		overdue = now.Sub(lanes[trialLane].lastHandshake) >= unpromptedTrialsAfter && now.Sub(peer.history.trial.started) >= unpromptedTrialInterval
		failing[trialLane] = failing[trialLane] || failing[1-trialLane] || overdue
	}
	for lane := range lanes {
		// On each lane, the node that runs the trials waits longer than its peer. The peer's next initiation then
		// arrives between two trials, while the key is installed.
		interval := minResetInterval
		if lane == trialLane {
			interval += handshakeCompletionWait
		}
		if failing[lane] && now.Sub(lanes[lane].resetAt) >= interval {
			lanes[lane].requestReset(now)
		}
	}
	peerInitiated := now.Sub(lanes[0].lastInitiation) < pathDeadAfter || now.Sub(lanes[1].lastInitiation) < pathDeadAfter
	// After an outage, handshakes complete before the probes notice. A recent handshake on the other lane shows that the
	// peer has that lane's key. No trial starts then, because a successful trial would discard that key too.
	hasOtherKey := l.preshared.isLaneProtected(peer, 1-trialLane) && now.Sub(peer.lastHandshake[1-trialLane]) < probeRecoveryWait
	if unresponsive && !hasOtherKey && (peerInitiated || overdue) && lanes[trialLane].resetAt.Equal(now) && !l.preshared.savedKey(peer, trialLane).IsZero() {
		peer.history.trial = keylessHandshakeTrial{started: now, running: true}
	}
}

// peerLostOnlyPresharedKey reports whether the peer has lost its preshared key for lane, which is the only lane that
// has a preshared key. The evidence is that the peer's probes arrive although this lane has no session. The peer must
// then be sending on the unprotected lane, which it would not do if it had ever used the key and still had it.
//
// A trial gives stronger evidence, and itself removes the session. It therefore decides wherever it can run.
func (l *Lanes) peerLostOnlyPresharedKey(peer peerView, lane int) bool {
	if lane == l.trialLane(peer) && peer.probe.ResponsiveSince.IsZero() {
		return false
	}
	needed := peer.routeLane == lane || lane == peer.preferredLane()
	return needed && l.preshared.isOnlyProtectedLane(peer, lane) && !peer.hasSession[lane] && peer.hasSession[1-lane] &&
		peer.probe.LastProbeReceived.Sub(peer.history.lanes[lane].noSessionSince) > activeStepInterval
}
