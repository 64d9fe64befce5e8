package engine

import (
	"cmp"
	"context"
	"errors"
	"hash/fnv"
	"log/slog"
	"maps"
	"net/netip"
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
	// Port is WireGuard's for lane 0, and Probes returns the state of the paths. Only pairs in different sites need them.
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
	l.inbox.know(uid, others)
	unagreed := l.preshared.step(seen.now, others, l.inbox.take(messagesAtOnce))
	in := l.input(seen, others)
	crossing := l.sites.step(l.self, seen, others, in)
	d := l.rotation.Decide(avoiding(in, crossing))
	unsaid := l.act(in, d)
	if unsaid != nil {
		d.Lanes = stay(d.Lanes, others)
	}
	l.publish(in, d, others)
	paths := make(map[string]overlay.Path, len(others))
	for _, o := range others {
		paths[o.Name] = overlay.Path{Lane: d.Lanes[o.Name], Preshared: l.preshared.keys(o), Endpoints: crossing[o.Name].endpoints, Greet: crossing[o.Name].greet}
	}
	return paths, d.Moving || l.preshared.open(others) || !l.inbox.empty(), errors.Join(unagreed, unsaid)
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

// other is another node as a decision sees it.
type other struct {
	overlay.Node
	party  preshared.Other
	claim  claim.Claim
	own    uint32 // this node's generation
	alive  bool
	remote bool // in another site
	lane   int  // of its routes; -1: it has none
	have   [claim.Lanes]overlay.Preshared
	shook  [claim.Lanes]time.Time // by the keys and the secret that the lane has
	fresh  [claim.Lanes]bool
}

// others returns the nodes with a claim. A node with a recent handshake counts as alive, whatever gossip says.
func (l *Lanes) others(seen Observation) []other {
	own, generation := l.keys.Public()
	alive := make(map[string]bool, len(seen.members))
	for _, m := range seen.members {
		alive[m.Name] = m.Alive
	}
	claims := make(map[string]claim.Claim, len(seen.claims))
	for _, c := range seen.claims {
		claims[c.Node] = c
	}
	routes := make(map[netip.Prefix]int, len(seen.have.Routes))
	for _, r := range seen.have.Routes {
		routes[r.CIDR] = r.Lane
	}
	peers := seen.byKey()
	var out []other
	for _, n := range seen.nodes {
		c, claimed := claims[n.Name]
		if n.Name == l.self || !claimed {
			continue
		}
		o := other{Node: n, claim: c, own: generation, alive: alive[n.Name], remote: seen.sites.Separates(n.Name), lane: laneOf(n, routes)}
		o.party = preshared.Other{Name: n.Name, UID: n.UID, Own: own, Keys: c.Keys, Signing: c.Signing}
		for lane, key := range c.Keys {
			p, ok := peers[lane][key]
			if !ok || seen.have.Lanes[lane].Key != own[lane] {
				continue
			}
			o.have[lane] = p.Preshared
			if p.Preshared == l.preshared.keys(o)[lane] {
				o.shook[lane] = seen.shook[key]
				o.fresh[lane] = !o.shook[lane].IsZero() && seen.now.Sub(o.shook[lane]) < rotation.RejectAfterTime
			}
			o.party.InUse[lane] = o.lane == lane && o.fresh[lane]
		}
		if o.remote {
			o.party.InUse = l.preshared.neededForGossip(o)
		}
		o.alive = o.alive || o.fresh[0] || o.fresh[1]
		out = append(out, o)
	}
	slices.SortFunc(out, func(a, b other) int { return a.Created.Compare(b.Created) })
	return out
}

func (o Observation) byKey() (out [claim.Lanes]map[claim.Key]overlay.Peer) {
	for lane := range out {
		out[lane] = make(map[claim.Key]overlay.Peer, len(o.have.Lanes[lane].Peers))
		for _, p := range o.have.Lanes[lane].Peers {
			out[lane][p.Key] = p
		}
	}
	return out
}

func laneOf(n overlay.Node, routes map[netip.Prefix]int) int {
	for _, cidr := range n.PodCIDRs {
		if lane, ok := routes[cidr]; ok {
			return lane
		}
	}
	return -1
}
