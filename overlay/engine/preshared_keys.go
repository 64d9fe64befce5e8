package engine

import (
	"log/slog"
	"slices"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/preshared"
	"github.com/kithnet/kith/overlay/rotation"
)

// SecretStore persists preshared keys across restarts. LoadSecrets returns nil if none are stored.
type SecretStore interface {
	LoadSecrets() ([]preshared.Secret, error)
	SaveSecrets([]preshared.Secret) error
}

// presharedKeys negotiates a WireGuard preshared key with each peer for each lane, while that lane is idle.
type presharedKeys struct {
	log        *slog.Logger
	self       string
	willing    bool
	messenger  Messenger
	store      SecretStore
	agreements *preshared.Agreements

	kept    []preshared.Secret
	usable  map[preshared.Pair]overlay.Preshared // the keys in saved, which are the only ones that may be installed
	full    bool                                 // the latest keys could not be saved to disk
	lacking map[preshared.Pair]time.Time         // when each lane began to need a new key
	doubted map[preshared.Pair]time.Time
	// confirmed marks the lanes that have completed a handshake with a preshared key since this agent started, and
	// loadedAtStart those that had a key on disk at startup. Any other key has never protected traffic.
	confirmed, stored map[preshared.Pair]bool
}

// PresharedState is the negotiation state of the preshared key for one peer and lane.
type PresharedState string

const (
	PresharedAgreed   PresharedState = "agreed"
	PresharedPending  PresharedState = "pending"
	PresharedDeclined PresharedState = "declined"
	PresharedOff      PresharedState = "off"
)

// maxRequestsPerStep is the maximum number of key requests that one step sends.
const asksAtOnce = 16

// If two nodes lack a key, the one with the lower name requests it immediately, and the other after
// secondRequesterDelay. A key that completes no handshake for keyFailureTimeout is replaced.
const (
	secondAsks = 5 * time.Second
	doubtAfter = 30 * time.Second
)

// requestLifetime is how long a peer's key request counts as pending. It exceeds the interval at which requests are
// repeated.
const requestLifetime = 5 * time.Second

func newPresharedKeys(log *slog.Logger, self preshared.Self, store SecretStore, messenger Messenger) *presharedKeys {
	kept, err := store.LoadSecrets()
	if err != nil {
		log.Warn("ignoring the stored preshared keys; negotiating new ones", "error", err)
	}
	k := &presharedKeys{log: log, self: self.Name, willing: self.Willing, messenger: messenger, store: store, agreements: preshared.New(self, kept)}
	k.stored = make(map[preshared.Pair]bool, len(kept))
	for _, s := range kept {
		k.stored[s.Pair] = !s.Key.IsZero()
	}
	k.use(kept)
	return k
}

// setSaved records the keys that are on disk. Only those may be installed, so that a restart cannot lose a key that the
// peer uses.
func (k *presharedKeys) use(kept []preshared.Secret) {
	k.kept, k.usable = kept, make(map[preshared.Pair]overlay.Preshared, len(kept))
	for _, s := range kept {
		k.usable[s.Pair] = s.Key
	}
}

// step handles received messages, requests missing keys, and saves new keys so that they can be installed. While saving
// fails, it negotiates no further keys.
func (k *presharedKeys) step(now time.Time, others []other, messages [][]byte) error {
	parties := make(map[string]preshared.Other, len(others))
	all := make([]preshared.Other, 0, len(others))
	for _, o := range others {
		parties[o.Name] = o.party
		all = append(all, o.party)
	}
	k.agreements.Retain(all)
	if k.full {
		if err := k.keep(); err != nil {
			return err
		}
	}
	k.take(messages, parties, now)
	lacking, doubted, confirmed := k.lacking, k.doubted, k.confirmed
	k.lacking, k.doubted = map[preshared.Pair]time.Time{}, map[preshared.Pair]time.Time{}
	k.confirmed = make(map[preshared.Pair]bool, len(confirmed))
	asks := asksAtOnce
	for _, o := range others {
		for lane := range claim.Lanes {
			pair := o.pair(lane)
			k.confirmed[pair] = !k.key(o, lane).IsZero() && (confirmed[pair] || o.fresh[lane])
			failed := k.doubts(o, lane) && since(doubted, k.doubted, pair, now) >= doubtAfter
			if failed && k.expendable(o, lane, now) {
				k.discard(o, lane, "no handshake completes with it")
			}
			// A key that is being replaced stays in the device until the response arrives.
			if replace := failed && k.willing && o.steady(now); !replace && !k.lacks(o, lane) {
				continue
			}
			patient := since(lacking, k.lacking, pair, now) >= secondAsks
			if asks > 0 && (k.self < o.Name || patient && !k.yields(o, lane, now)) && !o.party.InUse[lane] && !k.agreements.Asked(o.party, lane, now) {
				asks--
				if err := k.ask(o.party, lane, now); err != nil {
					return err
				}
			}
		}
	}
	return k.keep()
}

// yieldsToPeerRequest reports whether this node must not request a key for lane, because the peer has requested one for
// the lane in use and the routes must move here first. A pending request would block that move, and two nodes that send
// on different lanes would deadlock.
func (k *presharedKeys) yields(o other, lane int, now time.Time) bool {
	return o.lane == 1-lane && o.fresh[lane] && o.fresh[o.lane] && k.requested(o, o.lane, now)
}

// mayDiscard reports whether a key that completes no handshake may be discarded without proof that the peer lacks it.
// For a key that may have protected traffic, this is a last resort after a long outage, in case the two nodes have
// different keys and cannot negotiate.
func (k *presharedKeys) expendable(o other, lane int, now time.Time) bool {
	if !k.willing || !k.protects(o, lane) {
		return true
	}
	for lane, h := range o.history.lanes {
		if k.protects(o, lane) && now.Sub(h.lastHandshake) < rotation.RejectAfterTime+doubtAfter {
			return false
		}
	}
	return true
}

func (k *presharedKeys) discard(o other, lane int, reason string) {
	if !k.agreements.Key(o.party, lane).IsZero() {
		k.log.Warn("discarding a preshared key; negotiating a new one", "node", o.Name, "lane", lane, "reason", reason)
		k.agreements.Drop(o.party, lane)
		delete(k.stored, o.pair(lane))
	}
}

// isProtected reports whether a lane has a preshared key that may have protected traffic.
func (k *presharedKeys) protects(o other, lane int) bool {
	return !k.key(o, lane).IsZero() && (k.confirmed[o.pair(lane)] || k.stored[o.pair(lane)])
}

// isOnlyProtectedLane reports whether lane is protected by a preshared key while the other lane's key is still to be
// negotiated.
func (k *presharedKeys) onlyProtected(o other, lane int) bool {
	return k.protects(o, lane) && !k.settled(o, 1-lane)
}

// trackDuration returns how long a condition has been true for pair. It copies the start time from before to next, or
// uses now if there is none.
func since(before, next map[preshared.Pair]time.Time, pair preshared.Pair, now time.Time) time.Duration {
	start, ok := before[pair]
	if !ok {
		start = now
	}
	next[pair] = start
	return now.Sub(start)
}

func (k *presharedKeys) take(messages [][]byte, parties map[string]preshared.Other, now time.Time) {
	for _, text := range messages {
		from, err := preshared.Sender(text)
		if err == nil {
			var reply []byte
			if reply, err = k.agreements.Hear(text, parties[from], now); reply != nil {
				k.messenger.Send(from, reply)
			}
		}
		if err != nil {
			k.log.Debug("rejected a preshared key message", "from", from, "reason", err)
		}
	}
}

// isStranded reports whether the routes are stuck on a broken lane: the peer has requested a new key for it since the
// last handshake, and the other lane has no key to move to.
func (k *presharedKeys) stranded(o other, lane int) bool {
	return k.agreements.Wanted(o.party, lane).After(o.shook[lane]) && k.onlyProtected(o, lane)
}

// needsKey reports whether a lane to a live peer needs a preshared key. While the nodes' generations differ, it skips
// the lane whose WireGuard key one of them is about to replace.
func (k *presharedKeys) lacks(o other, lane int) bool {
	ends := o.own != o.claim.Generation && lane != o.preferredLane()
	// Generations more than one apart may never converge. Between sites, the other lane then needs a key too, because
	// the negotiation for the lane in use travels through it.
	if apart := max(o.own, o.claim.Generation) - min(o.own, o.claim.Generation); apart > 1 && o.remote && !k.settled(o, 1-lane) {
		ends = false
	}
	return o.alive && !ends && !o.party.Keys[lane].IsZero() && !k.agreements.Settled(o.party, lane)
}

// isKeyFailing reports whether an installed key completes no handshake although the peer is reachable, which suggests
// that the peer has a different key. Between sites gossip needs the tunnel, so reachability is shown by a probe
// response or a handshake initiation.
func (k *presharedKeys) doubts(o other, lane int) bool {
	reachable := o.alive
	if h := &o.history.lanes[lane]; o.remote {
		reachable = o.probe.Silent.IsZero() || h.observed.Sub(h.initiated) < deadAfter
	}
	key := k.key(o, lane)
	installed := o.have[lane] == key || o.history.trial.running
	return reachable && !key.IsZero() && installed && k.settled(o, lane) && !o.fresh[lane]
}

// lanesNeededForGossip returns the lanes to a node in another site whose preshared key must not change now. The
// negotiation travels through the tunnel, and a lane is down from when one node installs a key until the other receives
// it. A lane is therefore free only while the routes use the other one and have no reason to leave it.
func (k *presharedKeys) neededForGossip(o other) (needed [claim.Lanes]bool) {
	preferred := o.preferredLane()
	for lane := range needed {
		carrier := 1 - lane
		needed[lane] = o.lane != carrier || !o.fresh[carrier] || carrier != preferred && !k.settled(o, carrier)
	}
	return needed
}

func (k *presharedKeys) ask(p preshared.Other, lane int, now time.Time) error {
	message, err := k.agreements.Ask(p, lane, now)
	if err == nil && message != nil {
		k.messenger.Send(p.Name, message)
	}
	return err
}

// saveIfChanged writes the negotiated keys to disk if they differ from the saved ones.
func (k *presharedKeys) keep() error {
	all := k.agreements.Secrets()
	if slices.Equal(all, k.kept) {
		k.full = false
		return nil
	}
	err := k.store.SaveSecrets(all)
	k.full = err != nil
	if err == nil {
		k.use(all)
	}
	return err
}

// savedKey returns the preshared key to install on a lane, or the zero key if none is saved.
func (k *presharedKeys) key(o other, lane int) overlay.Preshared {
	return k.usable[o.pair(lane)]
}

func (k *presharedKeys) keys(o other) (out [claim.Lanes]overlay.Preshared) {
	for lane := range out {
		out[lane] = k.key(o, lane)
	}
	return out
}

// lastValidHandshake returns the lane's last handshake, or zero if that no longer shows that the lane works.
func (k *presharedKeys) shook(o other, lane int, now time.Time) time.Time {
	// A key that is being negotiated or is not installed yet invalidates the handshake made with the previous key.
	if o.have[lane] != k.key(o, lane) || k.agreements.Asked(o.party, lane, now) {
		return time.Time{}
	}
	// So does a key request from the peer: it has lost its key, because its Node was recreated or its disk was lost.
	if k.requested(o, lane, now) {
		return time.Time{}
	}
	return o.shook[lane]
}

// peerRequestedKey reports whether the peer has requested a key for a lane in use since its last handshake. A lane
// without a key still works, so there the request counts only while the peer repeats it.
func (k *presharedKeys) requested(o other, lane int, now time.Time) bool {
	wanted := k.agreements.Wanted(o.party, lane)
	return !o.shook[lane].After(wanted) && (!k.key(o, lane).IsZero() || now.Sub(wanted) < requestLifetime)
}

// isSettled reports whether the negotiation for a lane has finished and its result has been saved.
func (k *presharedKeys) settled(o other, lane int) bool {
	return k.agreements.Settled(o.party, lane) && k.agreements.Key(o.party, lane) == k.key(o, lane)
}

// hasPendingWork reports whether any lane needs a key or has a failing one.
func (k *presharedKeys) open(others []other) bool {
	for _, o := range others {
		for lane := range claim.Lanes {
			if k.lacks(o, lane) || k.doubts(o, lane) {
				return true
			}
		}
	}
	return false
}

func (k *presharedKeys) states(o other) (out [claim.Lanes]PresharedState) {
	for lane := range out {
		switch {
		case !k.key(o, lane).IsZero():
			out[lane] = PresharedAgreed
		case k.agreements.Declined(o.party, lane):
			out[lane] = PresharedDeclined
		case k.settled(o, lane):
			out[lane] = PresharedOff
		default:
			out[lane] = PresharedPending
		}
	}
	return out
}
