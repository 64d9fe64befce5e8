package engine

import (
	"cmp"
	"time"

	"github.com/kithnet/kith/overlay/claim"
)

// A preshared key cannot be installed on a lane (one of the two WireGuard devices) that carries traffic. If the first
// session with a new peer had no key, the routes would therefore move to the other lane and back. Each move changes
// this node's claim, so one join would change the claim of every node twice.
//
// The agent therefore keeps a new peer quiet: it sends no keepalives and no probes, so WireGuard starts no handshake.
// The peer is configured all the same. A pod's packet and a handshake from the peer are not delayed, and so the two
// nodes need not agree on when the wait ends.

const (
	// firstKeyWait is how long a new peer's key may take in a small cluster. It covers two lost requests.
	firstKeyWait = 10 * time.Second
	// peersPerKeyWait is the number of peers that extend the wait by firstKeyWait. A new node negotiates with all of them.
	peersPerKeyWait = 400
)

func (l *Lanes) keyWait(peers int) time.Duration {
	return l.firstKeyWait + l.firstKeyWait*time.Duration(peers)/peersPerKeyWait
}

// firstContact is the state of a new peer before its first session. It is zero for all other peers.
type firstContact struct {
	since   time.Time
	keyedAt time.Time // zero unless this node has the preshared key, and awaits the peer's handshake
}

func (v peerView) isNew() bool { return !v.history.firstContact.since.IsZero() }

// isOverdue reports whether the wait has ended. The handshake may take as long again as the key did, because that time
// includes a few round trips.
func (c firstContact) isOverdue(now time.Time, keyWait time.Duration) bool {
	if c.keyedAt.IsZero() {
		return now.Sub(c.since) >= keyWait
	}
	return now.Sub(c.keyedAt) >= c.keyedAt.Sub(c.since)
}

// markNewPeers starts and ends the wait for each peer's first session. before has the histories of the previous step,
// and is nil in the first step.
func (l *Lanes) markNewPeers(before map[string]*pairHistory, peerViews []peerView, now time.Time) {
	// The peers of a restarted node may still have its sessions, and only a handshake from this node replaces them.
	restarted := before == nil && !l.join.pending
	for i := range peerViews {
		o, h := &peerViews[i], peerViews[i].history
		if h.signingKey != o.claim.Signing {
			h.signingKey, h.firstContact = o.claim.Signing, firstContact{since: now}
		}
		mustNotWait := restarted || o.inOtherSite // between sites, the negotiation itself needs a session
		if mustNotWait || o.hasSession[0] || o.hasSession[1] || h.firstContact.isOverdue(now, l.keyWait(len(peerViews))) {
			h.firstContact = firstContact{}
			continue
		}
		// The routes to a Node without a claim use the first lane. They have carried nothing, so they may move at once.
		o.routeLane = -1
		// The wait for the peer's handshake on the idle lane starts only when that lane is no longer quiet.
		h.lanes[1-o.preferredLane()].noSessionSince = time.Time{}
	}
}

// selectQuietLanes returns the lanes on which this node starts no handshake with the peer yet. The idle lane waits for
// the session on the preferred lane, because the routes move to the lane that has a session first.
func (l *Lanes) selectQuietLanes(o peerView, now time.Time) (quiet [claim.Lanes]bool) {
	if !o.isNew() {
		return quiet
	}
	preferred := o.preferredLane()
	// The node with the lower name requests the key and installs it last, so that node initiates. On a slow link,
	// initiations from both nodes would keep canceling each other.
	awaitsPeer := o.Name < l.self && !l.preshared.savedKey(o, preferred).IsZero()
	if c := &o.history.firstContact; awaitsPeer {
		c.keyedAt = cmp.Or(c.keyedAt, now)
	}
	quiet[preferred], quiet[1-preferred] = awaitsPeer || !l.preshared.isNegotiatedAndSaved(o, preferred), true
	return quiet
}
