package engine

import (
	"time"

	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/rotation"
)

// Between sites, preshared keys are negotiated through the tunnel. If one node loses its keys, no handshake completes
// and neither node can request new ones, so the other node must discard its keys too. An unresponsive peer is not
// enough reason, because an outage or an attacker could be the cause. The node therefore runs a trial: it briefly
// removes the key from one lane, and discards it only if a handshake then completes.
//
// The node with the lower name tries only lane 0 and the other only lane 1, so two nodes that both still have their
// keys can never complete a handshake without them.

const (
	// confirmationWait is how long a received handshake initiation may take to become a session, in addition to two
	// round trips.
	confirmationWait = time.Second
	// keyTrialDuration is how long a trial removes the preshared key. It leaves time for the peer to recreate its end
	// of the lane, in case the first initiation is lost or crosses the peer's.
	keyTrialDuration = 3 * time.Second
	// A peer's initiations normally start a trial, but WireGuard sends none for five seconds after each of its
	// responses. Current agents avoid that by recreating the peer. For older agents, trials also start unprompted after
	// a long outage, and then repeat.
	unpromptedTrialsAfter   = rotation.RejectAfterTime + keyFailureTimeout
	unpromptedTrialInterval = 10 * time.Second
)

// keyTrial is the state of the latest attempt to complete a handshake with a peer without the preshared key.
type keyTrial struct {
	started time.Time
	running bool
}

func (l *Lanes) trialLane(o peerView) int {
	if l.self < o.Name {
		return 0
	}
	return 1
}

// recoverKeys discards the preshared keys that a node in another site has lost, and restarts handshakes that do not
// complete.
func (l *Lanes) recoverKeys(o peerView, seen Observation) {
	trial, lane := &o.history.trial, l.trialLane(o)
	switch {
	case trial.running && o.keylessSession[lane]:
		trial.running = false
		// Discard the other lane's key too, with two exceptions. If this lane's key never completed a handshake, it may
		// simply not have reached the peer. And if the other lane has just completed a handshake, the peer still has
		// that key.
		if l.preshared.confirmed[o.keyPair(lane)] && !o.lastHandshake[1-lane].After(trial.started) {
			l.preshared.discard(o, 1-lane, "the node has lost its preshared keys")
			o.history.lanes[1-lane].requestReset(seen.now)
		}
		l.preshared.discard(o, lane, "the node completed a handshake without it")
	case trial.running:
		trial.running = seen.now.Sub(trial.started) < keyTrialDuration
		if !trial.running {
			o.history.lanes[lane].resetAt = seen.now
		}
	case o.remoteSite:
		l.restartHandshakes(o, seen.now)
	}
	for lane := range claim.Lanes {
		if o.remoteSite && !trial.running && l.peerAbandonedLane(o, lane) {
			l.preshared.discard(o, lane, "the node sends on the lane that has no preshared key")
		}
	}
}

// restartHandshakes recreates the WireGuard peer on lanes where its initiations lead to no session, and starts a trial
// if the peer is unresponsive. Recreating sends an initiation immediately, which prompts the peer to run its own trial.
func (l *Lanes) restartHandshakes(o peerView, now time.Time) {
	lanes, trialLane := &o.history.lanes, l.trialLane(o)
	// Simultaneous initiations cancel each other, so the two nodes wait for different times.
	wait := time.Duration(1+trialLane)*confirmationWait + 2*o.probe.RoundTrip
	unresponsive := o.probe.Responsive.IsZero()
	var failing [claim.Lanes]bool
	for lane, h := range lanes {
		failing[lane] = !h.unansweredSince.IsZero() && now.Sub(h.unansweredSince) >= wait && (unresponsive || !o.hasSession[lane])
	}
	overdue := false
	if unresponsive && now.Sub(lanes[0].lastActive) >= pathDeadAfter && now.Sub(lanes[1].lastActive) >= pathDeadAfter {
		overdue = now.Sub(lanes[trialLane].lastHandshake) >= unpromptedTrialsAfter && now.Sub(o.history.trial.started) >= unpromptedTrialInterval
		failing[trialLane] = failing[trialLane] || failing[1-trialLane] || overdue
	}
	for lane := range lanes {
		if failing[lane] && now.Sub(lanes[lane].resetAt) >= minResetInterval+time.Duration(trialLane)*confirmationWait {
			lanes[lane].requestReset(now)
		}
	}
	peerInitiated := now.Sub(lanes[0].lastInitiation) < pathDeadAfter || now.Sub(lanes[1].lastInitiation) < pathDeadAfter
	if unresponsive && (peerInitiated || overdue) && lanes[trialLane].resetAt.Equal(now) && !l.preshared.savedKey(o, trialLane).IsZero() {
		o.history.trial = keyTrial{started: now, running: true}
	}
}

// peerAbandonedLane reports whether the peer has lost the preshared key of the only lane that has one. The evidence is
// that its probes arrive although that lane has no session: it must be sending on the other lane, which it would not do
// if it had the key.
func (l *Lanes) peerAbandonedLane(o peerView, lane int) bool {
	needed := o.routeLane == lane || lane == o.preferredLane()
	return needed && l.preshared.isOnlyProtectedLane(o, lane) && !o.hasSession[lane] && o.hasSession[1-lane] &&
		o.probe.Probed.Sub(o.history.lanes[lane].noSessionSince) > activeStepInterval
}
