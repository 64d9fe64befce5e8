package engine

import (
	"cmp"
	"slices"
	"time"

	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/rotation"
)

// InitialKeyring is the keyring of a node that has never signed a claim.
type InitialKeyring interface {
	Public() ([claim.Lanes]claim.Key, uint32)
	SetInitialGeneration(generation uint32) error
}

// AdoptGeneration gives a new node's keys the cluster's key generation. The node would otherwise catch up by rotating,
// and each of its rotations would change the claim of every other node. claims are the verified claims of all Nodes.
func AdoptGeneration(self string, keys InitialKeyring, claims []claim.Claim) error {
	public, own := keys.Public()
	var others []uint32
	for _, c := range claims {
		if c.Keys == public { // the node has lost only its claim, and its keys may be in use
			return nil
		}
		if c.Node != self {
			others = append(others, c.Generation)
		}
	}
	if generation := rotation.StartGeneration(others, time.Now()); own == claim.FirstGeneration && generation > own {
		return keys.SetInitialGeneration(generation)
	}
	return nil
}

const (
	// memberListWait is how long a new node waits for a peer that gossip does not report as alive. The first members
	// that the node meets may be new too, and know no others.
	memberListWait = 10 * time.Second
	// firstSessionWait is how long a new node waits for sessions, in addition to the wait for preshared keys. The limit
	// keeps one broken peer from taking every new node out of service. The sum exceeds keyFailureTimeout, after which
	// a peer that cannot save its key is reached without one.
	firstSessionWait = 20 * time.Second
)

// joinProgress tracks a new node's wait for its first sessions. The zero value is that of a node that has joined.
type joinProgress struct {
	pending   bool
	started   time.Time
	isBlocked func() bool // may be nil
}

// waited returns the time since the node first waited only for its tunnels. Until then, its peers may not have accepted
// its signing key, and it does not advertise the support for sites that its tunnels to other sites need.
func (j *joinProgress) waited(now time.Time) time.Duration {
	if j.started.IsZero() && j.isBlocked != nil && j.isBlocked() {
		return 0
	}
	j.started = cmp.Or(j.started, now)
	return now.Sub(j.started)
}

// observeJoin returns the sorted names of the peers that a new node still waits for. Once it has returned none, it
// always does, so no peer can take a running node out of service.
func (l *Lanes) observeJoin(peerViews []peerView, sendingLanes map[string]int, now time.Time) (awaited []string) {
	if !l.join.pending {
		return nil
	}
	waited := l.join.waited(now)
	knowsDeadPeers := waited >= memberListWait && slices.ContainsFunc(peerViews, func(peer peerView) bool { return peer.isMember })
	for _, peer := range peerViews {
		if (peer.alive || !knowsDeadPeers) && !l.hasHadTunnel(peer, sendingLanes[peer.Name], now) {
			awaited = append(awaited, peer.Name)
		}
	}
	slices.Sort(awaited)
	if len(awaited) > 0 && waited >= l.keyWait(len(peerViews))+firstSessionWait {
		l.log.Warn("no longer waiting for the tunnels to some nodes", "count", len(awaited), "nodes", awaited[:min(len(awaited), maxListedNodes)])
		awaited = nil
	}
	l.join.pending = len(awaited) > 0
	return awaited
}

// hasHadTunnel reports whether this node has had a usable tunnel to the peer. That needs a session on both lanes,
// because the peer may send on either.
func (l *Lanes) hasHadTunnel(peer peerView, sending int, now time.Time) bool {
	canSend := peer.routeLane == sending && !l.preshared.lastValidHandshake(peer, sending, now).IsZero()
	// Between sites, the first sessions carry the negotiation, and are replaced when it ends.
	isFinal := !peer.inOtherSite || l.preshared.isNegotiatedAndSaved(peer, 0) && l.preshared.isNegotiatedAndSaved(peer, 1)
	if canSend && isFinal && peer.hasSession[1-sending] {
		peer.history.hadTunnel = true
	}
	return peer.history.hadTunnel
}
