package engine

import (
	"cmp"
	"maps"
	"time"

	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/rotation"
)

// A preshared key cannot be installed on a lane (one of the two WireGuard devices) that carries traffic. If the first
// session with a new peer had no key, the routes would therefore move to the other lane and back. Each move changes
// this node's claim, so one join would change the claim of every node twice.
//
// The agent therefore keeps a new peer quiet: it sends no keepalives and no probes, so WireGuard starts no handshake.
// The peer is configured all the same. A pod's packet and a handshake from the peer are not delayed, and so the two
// nodes need not agree on when the wait ends.

const (
	// firstKeyWait is how long a new peer's key may take in a small cluster, which covers two lost requests. The first
	// session may take as long again.
	firstKeyWait = 15 * time.Second
	// peersPerKeyWait is the number of peers that extend the wait by firstKeyWait. A new node negotiates with all of them.
	peersPerKeyWait = 600
)

func (l *Lanes) keyWait(peers int) time.Duration {
	return l.firstKeyWait + l.firstKeyWait*time.Duration(peers)/peersPerKeyWait
}

// firstContact is the state of a new peer before its first session. It is zero for all other peers.
type firstContact struct {
	since   time.Time
	keyedAt time.Time // when this node got the preshared key of the preferred lane, or zero
}

func (v peerView) isNew() bool { return !v.history.firstContact.since.IsZero() }

// awaitsHandshake reports whether the peer still has time to initiate. It may take as long again as the key did, because
// that time includes a few round trips.
func (c firstContact) awaitsHandshake(now time.Time) bool {
	return !c.keyedAt.IsZero() && now.Sub(c.keyedAt) < c.keyedAt.Sub(c.since)
}

func (c firstContact) isOverdue(now time.Time, keyWait time.Duration) bool {
	return now.Sub(cmp.Or(c.keyedAt, c.since)) >= keyWait
}

// markNewPeers starts the wait for each peer whose signing key is new.
func (l *Lanes) markNewPeers(peerViews []peerView, now time.Time) {
	// The peers of a restarted node may still have its sessions, and only a handshake from this node replaces them.
	restarted := l.knownPeers == nil && !l.join.pending
	if l.knownPeers == nil {
		l.knownPeers = map[claim.SigningKey]time.Time{}
	}
	for _, peer := range peerViews {
		if _, known := l.knownPeers[peer.claim.SigningKey]; !known && !restarted {
			peer.history.firstContact = firstContact{since: now}
		}
		l.knownPeers[peer.claim.SigningKey] = now
	}
	// A deleted Node can register again, and still have its sessions and pods. Its key stays known for RejectAfterTime.
	maps.DeleteFunc(l.knownPeers, func(_ claim.SigningKey, seen time.Time) bool { return now.Sub(seen) >= rotation.RejectAfterTime })
}

// updateNewPeers ends the waits that are over, and prepares the other new peers for their first session.
func (l *Lanes) updateNewPeers(peerViews []peerView, now time.Time) {
	for i := range peerViews {
		peer, h := &peerViews[i], peerViews[i].history
		if !peer.isNew() {
			continue
		}
		// Between sites, the negotiation itself needs a session.
		needsSession := peer.inOtherSite || l.hasWaitingPackets(*peer)
		if needsSession || peer.hasSession[0] || peer.hasSession[1] || h.firstContact.isOverdue(now, l.keyWait(len(peerViews))) {
			h.firstContact = firstContact{}
			continue
		}
		// The routes to a Node without a claim use the first lane. They have carried nothing, so they may move at once.
		peer.routeLane = -1
		// The wait for the peer's handshake on the idle lane starts only when that lane is no longer quiet. That wait
		// is doubled, because the peer may stay quiet a little longer.
		h.lanes[1-peer.preferredLane()].noSessionSince = now.Add(secondInitiatorDelay)
	}
}

// hasWaitingPackets reports whether traffic has made WireGuard initiate a handshake before the key has arrived. If that
// happens on both nodes, their initiations can keep crossing, and only the idle lane gets a session. A node that only
// responds sends fewer bytes than it receives, because a response is shorter than an initiation.
func (l *Lanes) hasWaitingPackets(peer peerView) bool {
	lane := peer.preferredLane()
	h := &peer.history.lanes[lane]
	return h.sentBytes > h.receivedBytes && !l.preshared.isNegotiatedAndSaved(peer, lane)
}

// selectQuietLanes returns the lanes on which this node starts no handshake with the peer yet. The idle lane waits for
// the session on the preferred lane, because the routes move to the lane that has a session first.
func (l *Lanes) selectQuietLanes(peer peerView, now time.Time) (quiet [claim.Lanes]bool) {
	if !peer.isNew() {
		return quiet
	}
	c, preferred := &peer.history.firstContact, peer.preferredLane()
	if !l.preshared.savedKey(peer, preferred).IsZero() {
		c.keyedAt = cmp.Or(c.keyedAt, now)
	}
	// The node with the lower name requests the key and installs it last, so that node initiates. On a slow link,
	// initiations from both nodes would keep canceling each other.
	awaitsPeer := peer.Name < l.self && c.awaitsHandshake(now)
	hasKey := l.preshared.isNegotiatedAndSaved(peer, preferred)
	idle := 1 - preferred
	quiet[preferred] = awaitsPeer || !hasKey
	quiet[idle] = true
	return quiet
}
