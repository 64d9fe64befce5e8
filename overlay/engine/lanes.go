package engine

import (
	"cmp"
	"context"
	"errors"
	"hash/fnv"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/path"
	"github.com/kithnet/kith/overlay/preshared"
	"github.com/kithnet/kith/overlay/rotation"
	"github.com/kithnet/kith/task"
)

type (
	// Keyring stores this node's WireGuard key pairs, one per lane, on disk.
	Keyring interface {
		// Public returns each lane's public key and the current key generation.
		Public() ([claim.Lanes]claim.Key, uint32)
		Label(generation uint32) error
		// Renew replaces the idle lane's key pair, which starts the next generation.
		Renew() error
		Rotated() (time.Time, error)
	}
	// PeerLister returns the status of the peers on both WireGuard devices.
	PeerLister interface {
		Peers(context.Context) ([]overlay.PeerStatus, error)
	}
)

// LanesOptions configures [NewLanes].
type LanesOptions struct {
	Log      *slog.Logger
	Self     preshared.Self // this node's name, UID and signer, and whether preshared keys are enabled
	Keys     Keyring
	Claim    *OwnClaim
	Peers    PeerLister
	Messages Messenger
	Secrets  SecretStore
	// Every is the key rotation interval. If it is zero, this node starts a rotation only when Rotate is called.
	Every time.Duration
	// Port is the WireGuard port of lane 0, and Probes returns the probe results. Both are needed only in clusters with
	// several sites.
	Port   uint16
	Probes func() []path.Path
}

// Lanes manages the two WireGuard devices (lanes). It selects the lane that carries each peer's traffic, rotates this
// node's keys, and negotiates preshared keys. The Engine calls Step in each reconciliation.
type Lanes struct {
	log       *slog.Logger
	self      string
	keys      Keyring
	claim     func(func(*claim.Claim)) error // modifies and signs this node's claim
	peers     PeerLister
	inbox     *inbox
	preshared *presharedKeys
	rotation  *rotation.Rotation
	sites     sitePaths
	histories map[string]*pairHistory // by node name
	every     time.Duration
	again     *time.Timer
	changed   task.Signal

	mu     sync.Mutex
	asked  uint32 // the key generation requested through Rotate
	status LanesStatus
}

// LanesStatus is a snapshot of the key rotation state and of each peer's lanes.
type LanesStatus struct {
	Generation, Settled uint32
	Rotated, Next       time.Time
	HeldBy              []string
	Peers               map[string]PeerLanes // by node name
	// NATEndpoints are the observed public endpoints of nodes in other sites, if this node is a hub.
	NATEndpoints overlay.NATEndpoints
}

// PeerLanes is the state of the lanes to one peer.
type PeerLanes struct {
	Lane      int // the lane that this node sends on
	Preshared [claim.Lanes]PresharedState
}

// Observation is the snapshot of Nodes, members, claims and device state that one reconciliation is based on.
type Observation struct {
	now      time.Time
	nodes    []overlay.Node
	members  []overlay.Member
	claims   []claim.Claim
	have     overlay.Mesh
	sites    overlay.Sites
	statuses []overlay.PeerStatus
	shook    map[claim.Key]time.Time
}

const (
	// rekeyHoldTime is how long all nodes must have been settled in a key generation before one starts the next.
	holdKeys = 3 * time.Second
	// The time between calls to Step: short while a rotation, negotiation or handshake is in progress, and long
	// otherwise.
	soon  = 500 * time.Millisecond
	later = 30 * time.Second
	// messageBatchDelay is how long received messages are collected before they trigger a Step.
	messagesEvery = 50 * time.Millisecond
)

// NewLanes returns a Lanes that starts from the WireGuard keys and preshared keys on disk.
func NewLanes(o LanesOptions) *Lanes {
	return &Lanes{
		log: o.Log, self: o.Self.Name, keys: o.Keys, claim: o.Claim.Update, peers: o.Peers, every: o.Every,
		rotation: rotation.New(holdKeys), again: time.NewTimer(soon), sites: sitePaths{port: o.Port, probes: o.Probes},
		inbox:     newInbox(o.Self.Name, o.Self.UID, o.Messages),
		preshared: newPresharedKeys(o.Log, o.Self, o.Secrets, o.Messages),
	}
}

// Rotate requests a key rotation, which all nodes follow, and returns the resulting generation.
func (l *Lanes) Rotate() uint32 {
	_, generation := l.keys.Public()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.asked = max(l.asked, generation+1)
	l.changed.Notify()
	return l.asked
}

// Status returns the state as of the last Step.
func (l *Lanes) Status() LanesStatus {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.status
}

// Changed returns a new subscription that fires when Step should be called again.
func (l *Lanes) Changed() <-chan struct{} { return l.changed.Subscribe() }

// Run queues received messages and triggers Changed when the step timer expires, until ctx is canceled. Messages that
// arrive within messageBatchDelay cause a single notification.
func (l *Lanes) Run(ctx context.Context) error {
	var batch <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-l.again.C:
			l.changed.Notify()
		case <-batch:
			batch = nil
			l.changed.Notify()
		case text := <-l.preshared.messenger.Received():
			if l.inbox.put(text, time.Now()) && batch == nil {
				batch = time.After(messagesEvery)
			}
		}
	}
}

// Step processes received messages, advances key rotation and preshared key negotiation, and returns this node's public
// keys and how to send to each node. The results are valid even with an error: they contain only keys that were saved
// to disk.
func (l *Lanes) Step(ctx context.Context, seen Observation) ([claim.Lanes]claim.Key, map[string]overlay.Path, error) {
	paths, moving, err := l.step(ctx, seen)
	// After an error the caller retries with backoff, so the short timer is not needed.
	if moving && err == nil {
		l.again.Reset(soon)
	} else {
		l.again.Reset(cmp.Or(l.sites.next, later))
	}
	keys, _ := l.keys.Public()
	return keys, paths, err
}

func (l *Lanes) step(ctx context.Context, seen Observation) (map[string]overlay.Path, bool, error) {
	statuses, err := l.peers.Peers(ctx)
	if err != nil {
		l.log.Debug("failed to read WireGuard handshakes", "error", err)
	}
	seen.statuses, seen.shook = statuses, make(map[claim.Key]time.Time, len(statuses))
	for _, s := range statuses {
		seen.shook[s.Key] = s.LastHandshake
	}
	uid := ""
	for _, n := range seen.nodes {
		if n.Name == l.self {
			uid = n.UID
			l.preshared.agreements.SetUID(uid)
		}
	}
	others := l.others(seen)
	l.histories = observeSessions(l.histories, seen, others)
	for _, o := range others {
		l.recoverKeys(o, seen)
	}
	l.inbox.know(uid, others)
	unagreed := l.preshared.step(seen.now, others, l.inbox.take(messagesAtOnce))
	in := l.input(seen, others)
	crossing := l.sites.step(l.self, seen, others, in)
	d := l.rotation.Decide(l.restrictMoves(avoiding(in, crossing), others))
	unsaid := l.act(in, d)
	if unsaid != nil {
		d.Lanes = stay(d.Lanes, others)
	}
	l.publish(in, d, others)
	paths := make(map[string]overlay.Path, len(others))
	for _, o := range others {
		paths[o.Name] = l.path(o, d.Lanes[o.Name], crossing[o.Name], seen.now)
	}
	moving := d.Moving || l.preshared.open(others) || !l.inbox.empty() || sessionsChanging(others, seen.now)
	return paths, moving, errors.Join(unagreed, unsaid)
}

// buildPath combines the lane, preshared keys, endpoints and handshake decisions for one peer.
func (l *Lanes) path(o other, sending int, crossing pairPath, now time.Time) overlay.Path {
	p := overlay.Path{Lane: sending, Preshared: l.preshared.keys(o), Endpoints: crossing.endpoints, Greet: crossing.greet}
	for lane, h := range o.history.lanes {
		p.Reset[lane], p.Initiate[lane] = h.resetAt.Equal(now), o.initiates(lane, now)
	}
	if o.history.trial.running {
		p.Preshared[l.trialLane(o)] = overlay.Preshared{}
	}
	return p
}

// keepCurrentLanes overrides decided with the lane that each existing route uses. A node that failed to update its
// claim must not move its routes, or peers could rekey the lane that it has moved to.
func stay(decided map[string]int, others []other) map[string]int {
	lanes := maps.Clone(decided)
	for _, o := range others {
		if o.lane >= 0 {
			lanes[o.Name] = o.lane
		}
	}
	return lanes
}

func (l *Lanes) input(seen Observation, others []other) rotation.Input {
	_, generation := l.keys.Public()
	in := rotation.Input{Now: seen.now, Generation: generation, Due: l.due(seen.now, generation)}
	for _, o := range others {
		p := rotation.Peer{Name: o.Name, Alive: o.alive, Generation: o.claim.Generation, Settled: o.claim.Settled, Lane: o.lane}
		for lane := range claim.Lanes {
			p.Agreed[lane] = l.preshared.settled(o, lane)
			p.Handshake[lane] = l.preshared.shook(o, lane, seen.now)
		}
		in.Peers = append(in.Peers, p)
	}
	return in
}

// rotationDue reports whether the schedule or a call to Rotate requires a new key generation.
func (l *Lanes) due(now time.Time, generation uint32) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.asked > generation {
		return true
	}
	next := l.next(generation)
	return !next.IsZero() && now.After(next)
}

// nextRotationTime returns when the next scheduled rotation is due, or zero if there is none. Each node shortens the
// interval by up to 10%, so that one node starts first.
func (l *Lanes) next(generation uint32) time.Time {
	rotated, err := l.keys.Rotated()
	if err != nil || l.every == 0 {
		return time.Time{}
	}
	h := fnv.New32a()
	h.Write([]byte{byte(generation), byte(generation >> 8)})
	h.Write([]byte(l.self))
	return rotated.Add(l.every - l.every/10*time.Duration(h.Sum32()%1000)/1000)
}

// applyKeyAction updates the keys on disk and then the claim. The Engine updates the device in the same reconciliation.
func (l *Lanes) act(in rotation.Input, d rotation.Decision) error {
	switch d.Action {
	case rotation.Relabel:
		l.log.Info("advancing the key generation to match other nodes", "from", in.Generation, "to", d.Generation)
		if err := l.keys.Label(d.Generation); err != nil {
			return err
		}
	case rotation.Renew:
		l.log.Info("rotating the key of the idle lane", "generation", in.Generation+1)
		if err := l.keys.Renew(); err != nil {
			return err
		}
	}
	keys, generation := l.keys.Public()
	return l.claim(func(c *claim.Claim) { c.Keys, c.Generation, c.Settled = keys, generation, d.Settled })
}

func (l *Lanes) publish(in rotation.Input, d rotation.Decision, others []other) {
	_, generation := l.keys.Public()
	state := LanesStatus{Generation: generation, Settled: d.Settled, HeldBy: d.HeldBy, Peers: make(map[string]PeerLanes, len(others))}
	state.Rotated, _ = l.keys.Rotated()
	state.NATEndpoints = l.sites.observed
	for _, o := range others {
		state.Peers[o.Name] = PeerLanes{Lane: d.Lanes[o.Name], Preshared: l.preshared.states(o)}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	state.Next = l.next(generation)
	if len(d.HeldBy) > 0 && !slices.Equal(d.HeldBy, l.status.HeldBy) {
		l.log.Info("key rotation is waiting for nodes", "generation", in.Generation+1, "nodes", d.HeldBy)
	}
	l.status = state
}
