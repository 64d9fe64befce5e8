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

// SecretStore keeps preshared keys over restarts. Without any, LoadSecrets returns none.
type SecretStore interface {
	LoadSecrets() ([]preshared.Secret, error)
	SaveSecrets([]preshared.Secret) error
}

// presharedKeys agrees with each other node on a preshared key for each lane, while that is idle.
type presharedKeys struct {
	log        *slog.Logger
	self       string
	willing    bool
	messenger  Messenger
	store      SecretStore
	agreements *preshared.Agreements

	kept    []preshared.Secret
	usable  map[preshared.Pair]overlay.Preshared // those that are kept
	full    bool                                 // what was agreed on last could not be kept
	lacking map[preshared.Pair]time.Time         // since when
	doubted map[preshared.Pair]time.Time
	// confirmed are the lanes that have completed a handshake with a secret since this agent started, and stored those that had a
	// secret at the start. Any other secret has never protected traffic.
	confirmed, stored map[preshared.Pair]bool
}

// PresharedState says how two nodes stand with a lane's preshared key.
type PresharedState string

const (
	PresharedAgreed   PresharedState = "agreed"
	PresharedPending  PresharedState = "pending"
	PresharedDeclined PresharedState = "declined"
	PresharedOff      PresharedState = "off"
)

// asksAtOnce is how many nodes one step asks at most.
const asksAtOnce = 16

// Two nodes that lack a secret: the first name asks at once, the other after a while. A secret with which no handshake
// comes about is replaced.
const (
	secondAsks = 5 * time.Second
	doubtAfter = 30 * time.Second
)

// requestLifetime exceeds the interval at which a node repeats a request.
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

// use lets what is on disk go into the device, and nothing else: a restart must not forget what the other end uses.
func (k *presharedKeys) use(kept []preshared.Secret) {
	k.kept, k.usable = kept, make(map[preshared.Pair]overlay.Preshared, len(kept))
	for _, s := range kept {
		k.usable[s.Pair] = s.Key
	}
}

// step takes what has come, asks for what lacks, and keeps what is agreed on before it goes into the device. While that
// cannot be kept, it agrees on nothing more.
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
			// A secret that is replaced stays in the device until the response arrives.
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

// yields reports whether the routes must move to a lane because the peer asks for the secret of the other one. A pending request
// would keep them from moving, and two nodes that send on different lanes would wait for each other forever.
func (k *presharedKeys) yields(o other, lane int, now time.Time) bool {
	return o.lane == 1-lane && o.fresh[lane] && o.fresh[o.lane] && k.requested(o, o.lane, now)
}

// expendable reports whether a secret that completes no handshake may be discarded without proof that the peer lacks it. For one
// that may have protected traffic this is the last resort, for two nodes that have different secrets and cannot negotiate.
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

// protects reports whether a lane has a secret that may have protected traffic.
func (k *presharedKeys) protects(o other, lane int) bool {
	return !k.key(o, lane).IsZero() && (k.confirmed[o.pair(lane)] || k.stored[o.pair(lane)])
}

// onlyProtected reports whether a lane has such a secret while that of the other lane is still to be negotiated.
func (k *presharedKeys) onlyProtected(o other, lane int) bool {
	return k.protects(o, lane) && !k.settled(o, 1-lane)
}

// since is for how long something has been so, given when it was so before; it is noted for the next time.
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

// stranded reports whether the peer has asked for the secret of a lane since its last handshake, so that the lane no longer works,
// while the routes cannot move away because the other lane has no secret.
func (k *presharedKeys) stranded(o other, lane int) bool {
	return k.agreements.Wanted(o.party, lane).After(o.shook[lane]) && k.onlyProtected(o, lane)
}

// lacks says that a lane to a living node needs a secret. While their generations differ, one end is about to give the
// lane of the later one new keys.
func (k *presharedKeys) lacks(o other, lane int) bool {
	ends := o.own != o.claim.Generation && lane != o.preferredLane()
	// Generations that are further apart may stay so, and between sites the lane in use gets its secret through the other one.
	if apart := max(o.own, o.claim.Generation) - min(o.own, o.claim.Generation); apart > 1 && o.remote && !k.settled(o, 1-lane) {
		ends = false
	}
	return o.alive && !ends && !o.party.Keys[lane].IsZero() && !k.agreements.Settled(o.party, lane)
}

// doubts reports whether a secret completes no handshake although the peer can be reached: it may have another. Between sites
// gossip needs the tunnel, so the evidence there is a response to a probe or a handshake initiation.
func (k *presharedKeys) doubts(o other, lane int) bool {
	reachable := o.alive
	if h := &o.history.lanes[lane]; o.remote {
		reachable = o.probe.Silent.IsZero() || h.observed.Sub(h.initiated) < deadAfter
	}
	key := k.key(o, lane)
	installed := o.have[lane] == key || o.history.trial.running
	return reachable && !key.IsZero() && installed && k.settled(o, lane) && !o.fresh[lane]
}

// neededForGossip returns the lanes to another site whose secret must not change now. The negotiation travels through the tunnel
// there, and a lane is down from the moment one end installs a secret until the other receives it. So a lane is free only while
// the routes use the other one and have no reason to leave it.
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

// keep writes what has changed.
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

// key is what the device may have.
func (k *presharedKeys) key(o other, lane int) overlay.Preshared {
	return k.usable[o.pair(lane)]
}

func (k *presharedKeys) keys(o other) (out [claim.Lanes]overlay.Preshared) {
	for lane := range out {
		out[lane] = k.key(o, lane)
	}
	return out
}

// shook is when a lane to another node last proved to carry.
func (k *presharedKeys) shook(o other, lane int, now time.Time) time.Time {
	// What was agreed on just now is not in the device yet: its handshake is of what was before.
	if o.have[lane] != k.key(o, lane) || k.agreements.Asked(o.party, lane, now) {
		return time.Time{}
	}
	// So is one before the other end asked for a secret, as it does when it has none: its Node was recreated, or its disk lost.
	if k.requested(o, lane, now) {
		return time.Time{}
	}
	return o.shook[lane]
}

// requested reports whether the peer has asked for the secret of a lane in use since its last handshake. A lane that has no secret
// still works, so there the request counts only while the peer repeats it.
func (k *presharedKeys) requested(o other, lane int, now time.Time) bool {
	wanted := k.agreements.Wanted(o.party, lane)
	return !o.shook[lane].After(wanted) && (!k.key(o, lane).IsZero() || now.Sub(wanted) < requestLifetime)
}

// settled says that the device may have what was agreed on.
func (k *presharedKeys) settled(o other, lane int) bool {
	return k.agreements.Settled(o.party, lane) && k.agreements.Key(o.party, lane) == k.key(o, lane)
}

// open says that there is something to agree on.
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
