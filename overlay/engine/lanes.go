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
	// Keyring has this node's WireGuard keys, one pair for each lane, on disk.
	Keyring interface {
		// Public returns the public halves, and the generation that they take part in.
		Public() ([claim.Lanes]claim.Key, uint32)
		Label(generation uint32) error
		// Renew gives the idle lane new keys, which begin the next generation.
		Renew() error
		Rotated() (time.Time, error)
	}
	// PeerLister returns the peers of both devices.
	PeerLister interface {
		Peers(context.Context) ([]overlay.PeerStatus, error)
	}
)

// LanesOptions is what Lanes needs.
type LanesOptions struct {
	Log      *slog.Logger
	Self     preshared.Self // with its UID, and whether it agrees on preshared keys
	Keys     Keyring
	Claim    *OwnClaim
	Peers    PeerLister
	Messages Messenger
	Secrets  SecretStore
	// Every is the time from one generation of keys to the next; zero: only Rotate begins one.
	Every time.Duration
	// Port is WireGuard's for lane 0, and Probes returns the state of the paths. Only a cluster with several sites needs them.
	Port   uint16
	Probes func() []path.Path
}

// Lanes decides on which lane this node sends to each other node, when its keys change, and which preshared keys go with them.
// The Engine asks it before each change of the devices.
type Lanes struct {
	log       *slog.Logger
	self      string
	keys      Keyring
	claim     func(func(*claim.Claim)) error // changes this node's
	peers     PeerLister
	inbox     *inbox
	preshared *presharedKeys
	rotation  *rotation.Rotation
	sites     sitePaths
	histories map[string]*pairHistory // by node
	every     time.Duration
	again     *time.Timer
	changed   task.Signal

	mu     sync.Mutex
	asked  uint32 // the generation that somebody asked for
	status LanesStatus
}

// LanesStatus is where Lanes stands.
type LanesStatus struct {
	Generation, Settled uint32
	Rotated, Next       time.Time
	HeldBy              []string
	Peers               map[string]PeerLanes // by node
	// NATEndpoints are those of the nodes in other sites, if this node is a hub.
	NATEndpoints overlay.NATEndpoints
}

// PeerLanes is how this node stands with another.
type PeerLanes struct {
	Lane      int // that this node sends on
	Preshared [claim.Lanes]PresharedState
}

// Observation is what one decision rests on.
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
	// holdKeys is how long all nodes must have been settled before one gives a lane new keys.
	holdKeys = 3 * time.Second
	// soon is the time from one look at the lanes to the next while something is under way, later otherwise.
	soon  = 500 * time.Millisecond
	later = 30 * time.Second
	// messagesEvery is how often messages that came are a reason to look.
	messagesEvery = 50 * time.Millisecond
)

// NewLanes begins with the keys and secrets that are on disk.
func NewLanes(o LanesOptions) *Lanes {
	return &Lanes{
		log: o.Log, self: o.Self.Name, keys: o.Keys, claim: o.Claim.Update, peers: o.Peers, every: o.Every,
		rotation: rotation.New(holdKeys), again: time.NewTimer(soon), sites: sitePaths{port: o.Port, probes: o.Probes},
		inbox:     newInbox(o.Self.Name, o.Self.UID, o.Messages),
		preshared: newPresharedKeys(o.Log, o.Self, o.Secrets, o.Messages),
	}
}

// Rotate asks for new keys in the whole mesh, and returns the generation that they will be.
func (l *Lanes) Rotate() uint32 {
	_, generation := l.keys.Public()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.asked = max(l.asked, generation+1)
	l.changed.Notify()
	return l.asked
}

// Status returns where the lanes stand.
func (l *Lanes) Status() LanesStatus {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.status
}

// Changed returns a new subscription to the times of the next Step.
func (l *Lanes) Changed() <-chan struct{} { return l.changed.Subscribe() }

// Run turns what comes from others, and the time, into signals. Messages are taken as they come, with one signal for all
// that come within messagesEvery.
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

// Step takes what has come from others, decides, does what concerns the own keys, and returns those and how to send to
// each node. With an error, too, all of that is on disk: what could not be kept there is not used.
func (l *Lanes) Step(ctx context.Context, seen Observation) ([claim.Lanes]claim.Key, map[string]overlay.Path, error) {
	paths, moving, err := l.step(ctx, seen)
	// After an error it is the caller who tries again.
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

// path combines the decisions about one node.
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

// stay leaves routes where they are: a node that could not say that it moves would move where others give new keys.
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

// due says that the schedule or somebody wants a new generation.
func (l *Lanes) due(now time.Time, generation uint32) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.asked > generation {
		return true
	}
	next := l.next(generation)
	return !next.IsZero() && now.After(next)
}

// next is when the schedule wants the next generation: nodes differ by up to a tenth, so that one goes first.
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

// act changes the own keys on disk, then says so; the device follows in the same round.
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
