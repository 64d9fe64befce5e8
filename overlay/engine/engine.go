package engine

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/task"
)

type (
	// Device is the kernel's side of the mesh: both lanes, and the routes into them.
	Device interface {
		Read(context.Context) (overlay.Mesh, error)
		Apply(context.Context, overlay.Plan) error
		Changed() <-chan struct{}
	}
	// NodeLister lists all nodes with what they are granted.
	NodeLister interface {
		List() []overlay.Node
		Changed() <-chan struct{}
	}
	// Membership is gossip's list of members.
	Membership interface {
		Members() []overlay.Member
		Changed() <-chan struct{}
		SetSeeds(map[string][]netip.AddrPort)
		Forget(name string)
	}
	// ClaimStore returns the claim of each node that holds.
	ClaimStore interface {
		SetNodes([]overlay.Node) []claim.Claim
		Changed() <-chan struct{}
	}
	// PathProber knows the packet size of the way to each node, and whose peer should be recreated.
	PathProber interface {
		MTUs() map[string]int
		Remake() []string
		Changed() <-chan struct{}
	}
	// LaneSelector returns this node's keys and how to send to each node. What it returns beside an error holds, too: it is what
	// the disk has.
	LaneSelector interface {
		Step(context.Context, Observation) ([claim.Lanes]claim.Key, map[string]overlay.Path, error)
		Changed() <-chan struct{}
	}
)

// Engine keeps the devices as overlay.Compute wants them. It waits for events of all its sides, and applies differences. Its
// exported fields are set before Run.
type Engine struct {
	Log        *slog.Logger
	Local      overlay.Local
	GossipPort uint16 // of all nodes
	Nodes      NodeLister
	Members    Membership
	Claims     ClaimStore
	Device     Device
	Paths      PathProber
	Lanes      LaneSelector
	// Guard returns when the rules know the nodes: what pods send to a new one must not leave in clear if its device fails.
	Guard func(context.Context)
	// Changed is called after each attempt.
	Changed func()
	// Routing returns the configuration of node traffic and migration. It may be nil.
	Routing func() overlay.Routing
	// NATEndpoints returns those that this node observes as a hub, and Advertise is called when State.Advertisement has changed.
	// Both may be nil.
	NATEndpoints func() overlay.NATEndpoints
	Advertise    func()

	remake  []string  // nodes whose peers are still to be recreated
	differs time.Time // since when the Node object has had another claim of this node than its own; zero: it has not

	mu    sync.Mutex
	state State
}

// roundTime is how long a claim of this node may take to its Node object and back.
const roundTime = 30 * time.Second

// State is where an Engine stands.
type State struct {
	Mesh     overlay.Mesh // as it should be
	Up       bool         // and is
	Error    string       // why it is not, or what else fails, as a disk that keeps no secrets
	Problems []overlay.Problem

	Sites         overlay.Sites
	Advertisement Advertisement
}

// Advertisement is what a node publishes about node traffic, in the form of its annotations.
type Advertisement struct{ NodeTraffic, NATEndpoints string }

// State returns where the Engine stands since its last attempt.
func (e *Engine) State() State {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.state
}

// Run keeps the mesh until ctx ends.
func (e *Engine) Run(ctx context.Context) error {
	var pauses task.Backoff
	nodes, members, claims := e.Nodes.Changed(), e.Members.Changed(), e.Claims.Changed()
	device, paths, lanes := e.Device.Changed(), e.Paths.Changed(), e.Lanes.Changed()
	var retry <-chan time.Time
	for {
		if err := e.reconcile(ctx); err != nil {
			retry = time.After(pauses.Next())
		} else {
			pauses.Reset()
			retry = nil
		}
		select {
		case <-ctx.Done():
			return nil
		case <-nodes:
		case <-members:
		case <-claims:
		case <-device:
		case <-paths:
		case <-lanes:
		case <-retry:
		}
	}
}

func (e *Engine) reconcile(ctx context.Context) error {
	nodes, members := e.Nodes.List(), e.Members.Members()
	claims := e.Claims.SetNodes(nodes)
	e.seed(nodes, members)
	o := Observation{now: time.Now(), nodes: nodes, members: members, claims: claims, sites: overlay.NewSites(e.Local.Name, nodes)}
	paths, unkept, err := e.observe(ctx, &o)
	if e.Routing != nil {
		e.Local.Routing = new(e.Routing())
		e.Local.Routing.Current = o.have
	}
	want, problems := overlay.Compute(e.Local, nodes, claims, paths)
	problems = e.lasting(problems, o.now)
	if err == nil {
		err = e.apply(ctx, o.have.Roamed(want, paths), want, paths, problems)
	}
	up := err == nil && len(want.Lanes[0].Addresses) > 0
	err = errors.Join(err, unkept)
	before, advertisement := e.State().Advertisement, e.advertisement(nodes)
	e.publish(State{Mesh: want, Problems: problems, Up: up, Sites: o.sites, Advertisement: advertisement}, err)
	e.Changed()
	if advertisement != before && e.Advertise != nil {
		e.Advertise()
	}
	return err
}

func (e *Engine) advertisement(nodes []overlay.Node) (a Advertisement) {
	if e.Local.Routing != nil {
		a.NodeTraffic = e.Local.Routing.NodeTraffic(nodes)
	}
	if e.NATEndpoints != nil {
		a.NATEndpoints = e.NATEndpoints().String()
	}
	return a
}

// observe reads the devices, and asks how to send to each node now. A disk that keeps nothing more does not keep the mesh as
// it was.
func (e *Engine) observe(ctx context.Context, o *Observation) (paths map[string]overlay.Path, unkept, err error) {
	if o.have, err = e.Device.Read(ctx); err != nil {
		return nil, nil, fmt.Errorf("read mesh device: %w", err)
	}
	e.Local.Keys, paths, unkept = e.Lanes.Step(ctx, *o)
	if unkept != nil {
		unkept = fmt.Errorf("select lanes: %w", unkept)
	}
	return paths, unkept, nil
}

// apply leaves the mesh alone while this node's own Node object is away: an established mesh stays as it is.
func (e *Engine) apply(ctx context.Context, have, want overlay.Mesh, paths map[string]overlay.Path, problems []overlay.Problem) error {
	for _, p := range problems {
		if p.Kind == overlay.OwnNodeMissing {
			return nil
		}
	}
	have, removals := have.RemoveResetPeers(want, paths)
	plan := overlay.Diff(have, want.Within(e.Paths.MTUs(), have.Routes))
	plan.Steps = append(removals, plan.Steps...)
	stuck := e.Paths.Remake()
	for _, node := range stuck {
		e.Log.Warn("recreating the WireGuard peer of a node that is alive in gossip but unresponsive in the tunnel", "node", node)
	}
	e.remake = append(e.remake, stuck...)
	for _, node := range e.remake {
		plan.Steps = append(plan.Steps, want.Remake(node).Steps...)
	}
	if plan.Empty() {
		e.remake = nil // they are nodes no more
		return nil
	}
	e.Guard(ctx)
	e.Log.Debug("applying mesh changes", "plan", plan.String())
	if err := e.Device.Apply(ctx, plan); err != nil {
		return fmt.Errorf("configure mesh device: %w", err)
	}
	e.remake = nil
	return nil
}

// lasting leaves out the difference that each change of keys makes until this node's new claim is on its Node object.
func (e *Engine) lasting(problems []overlay.Problem, now time.Time) []overlay.Problem {
	differs := func(p overlay.Problem) bool { return p.Kind == overlay.OwnKeyDiffers }
	switch {
	case !slices.ContainsFunc(problems, differs):
		e.differs = time.Time{}
	case e.differs.IsZero():
		e.differs = now
	}
	if now.Sub(e.differs) >= roundTime {
		return problems
	}
	return slices.DeleteFunc(problems, differs)
}

// seed makes the Node list the second source of gossip addresses, and forgets members without a Node.
func (e *Engine) seed(nodes []overlay.Node, members []overlay.Member) {
	known := map[string]bool{}
	seeds := map[string][]netip.AddrPort{}
	for _, n := range nodes {
		known[n.Name] = true
		if n.Name == e.Local.Name {
			continue
		}
		for _, a := range n.Underlay() {
			seeds[n.Name] = append(seeds[n.Name], netip.AddrPortFrom(a, e.GossipPort))
		}
	}
	e.Members.SetSeeds(seeds)
	for _, member := range members {
		if !known[member.Name] && !member.Alive {
			e.Members.Forget(member.Name)
		}
	}
}

// publish sets the state, and logs what is new in it.
func (e *Engine) publish(now State, err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, p := range now.Problems {
		if !slices.Contains(e.state.Problems, p) {
			e.Log.Warn("mesh problem", "kind", p.Kind, "node", p.Node, "problem", p.Detail)
		}
		if p.Kind == overlay.OwnNodeMissing {
			now.Error = p.Detail
		}
	}
	if err != nil {
		now.Error = err.Error()
		if now.Error != e.state.Error {
			e.Log.Error("failed to reconcile the mesh", "error", err)
		}
	}
	e.state = now
}
