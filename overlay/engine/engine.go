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

	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/internal/pace"
)

type (
	// Device reads and configures the kernel's mesh state: both WireGuard devices and their routes.
	Device interface {
		Read(context.Context) (overlay.Mesh, error)
		Apply(context.Context, overlay.Plan) error
		Changed() <-chan struct{}
	}
	// NodeLister lists all Nodes with their validated pod CIDRs and addresses.
	NodeLister interface {
		List() []overlay.Node
		Changed() <-chan struct{}
	}
	// Membership is the gossip member list.
	Membership interface {
		Members() []overlay.Member
		Changed() <-chan struct{}
		SetSeeds(map[string][]netip.AddrPort)
		Forget(name string)
	}
	// ClaimStore returns each node's newest verified claim (signed advertisement of its WireGuard keys and endpoints).
	ClaimStore interface {
		SetNodes([]overlay.Node) []claim.Claim
		Changed() <-chan struct{}
	}
	// PathProber reports the results of probing other nodes through the tunnel. MTUs returns the path MTU to each node,
	// and PeersToRecreate returns the unresponsive nodes whose WireGuard peer should be recreated.
	PathProber interface {
		MTUs() map[string]int
		PeersToRecreate() []string
		Changed() <-chan struct{}
	}
	// LaneSelector decides which of the two WireGuard devices (lanes) and which keys to use for each node. Step returns
	// this node's public keys and the Path to each node. Those results are valid, and match the state on disk, even if
	// Step also returns an error.
	LaneSelector interface {
		Step(context.Context, Observation) ([claim.Lanes]claim.Key, map[string]overlay.Path, error)
		Changed() <-chan struct{}
	}
)

// Engine reconciles the WireGuard devices with the result of overlay.Compute whenever one of its inputs changes. Set
// the exported fields before calling Run.
type Engine struct {
	Log        *slog.Logger
	Local      overlay.Local
	GossipPort uint16 // the same on all nodes
	Nodes      NodeLister
	Members    Membership
	Claims     ClaimStore
	Device     Device
	Paths      PathProber
	Lanes      LaneSelector
	// AwaitGuardRules blocks until the nftables rules that drop unencrypted pod traffic cover all current nodes. Pod
	// traffic to a new node then cannot leave unencrypted even if configuring the device fails.
	AwaitGuardRules func(context.Context)
	// OnReconciled is called after each reconciliation, successful or not.
	OnReconciled func()
	// Routing returns the configuration for traffic to node IPs and for migration. It may be nil.
	Routing func() overlay.Routing
	// EgressRoutes returns the value of overlay.Routing.Egress, given the one in the kernel. It may be nil, and needs
	// Routing.
	EgressRoutes func(nodes []overlay.Node, current map[string][]netip.Prefix) map[string][]netip.Prefix
	// NATEndpoints returns the peers' public endpoints that this node observes if it is a hub (a relay between sites).
	// Advertise is called when State.Advertisement has changed. Both may be nil.
	NATEndpoints func() overlay.NATEndpoints
	Advertise    func()

	peersToRecreate []string // nodes whose WireGuard peers still have to be recreated
	// since when the local Node's annotation has advertised outdated keys; zero if the keys are current
	keyMismatchSince time.Time

	mu    sync.Mutex
	state State
}

// claimPublishGrace is how long it may take for this node's new claim (key advertisement) to be written to its Node and
// to arrive back through the watch.
const claimPublishGrace = 30 * time.Second

// State is the result of a reconciliation.
type State struct {
	Mesh overlay.Mesh // the desired mesh
	Up   bool         // the desired mesh has been applied
	// why the mesh is not up, or an error that leaves it up, such as a failure to save preshared keys
	Error    string
	Problems []overlay.Problem

	Sites         overlay.Sites
	Advertisement Advertisement
}

// Advertisement holds the values of the node-traffic and nat-endpoints annotations that a node publishes.
type Advertisement struct{ NodeTraffic, NATEndpoints string }

// State returns the result of the last reconciliation.
func (e *Engine) State() State {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.state
}

// Run reconciles the mesh after every change, and retries failures with backoff, until ctx is canceled. The changes
// that arrive during the pause after a reconciliation share the next one.
func (e *Engine) Run(ctx context.Context) error {
	var backoff task.Backoff
	nodes, members, claims := e.Nodes.Changed(), e.Members.Changed(), e.Claims.Changed()
	device, paths, lanes := e.Device.Changed(), e.Paths.Changed(), e.Lanes.Changed()
	var retry <-chan time.Time
	for {
		start := time.Now()
		if err := e.reconcile(ctx); err != nil {
			retry = time.After(backoff.Next())
		} else {
			backoff.Reset()
			retry = nil
		}
		pauseEnd := time.Now().Add(pace.PauseAfter(len(e.State().Mesh.Lanes[0].Peers), time.Since(start)))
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
		if !task.Sleep(ctx, time.Until(pauseEnd)) {
			return nil
		}
		for _, pending := range []<-chan struct{}{nodes, members, claims, device, paths, lanes} {
			tryReceive(pending)
		}
	}
}

func (e *Engine) reconcile(ctx context.Context) error {
	nodes, members := e.Nodes.List(), e.Members.Members()
	claims := e.Claims.SetNodes(nodes)
	e.syncGossipSeeds(nodes, members)
	o := Observation{now: time.Now(), nodes: nodes, members: members, claims: claims, sites: overlay.NewSites(e.Local.Name, nodes)}
	o.previousFailed = e.State().Error != ""
	paths, lanesErr, err := e.observe(ctx, &o)
	if e.Routing != nil {
		e.Local.Routing = new(e.Routing())
		e.Local.Routing.CurrentMesh = o.deviceState
	}
	if e.EgressRoutes != nil && err == nil {
		e.Local.Routing.Egress = e.EgressRoutes(nodes, o.deviceState.EgressRoutes(nodes))
	}
	want, problems := overlay.Compute(e.Local, nodes, claims, paths)
	problems = e.dropTransientProblems(problems, o.now)
	if err == nil {
		err = e.apply(ctx, o.deviceState.IgnoreRoaming(want, paths), want, paths, problems)
	}
	up := err == nil && len(want.Lanes[0].Addresses) > 0
	err = errors.Join(err, lanesErr)
	before, advertisement := e.State().Advertisement, e.advertisement(nodes)
	e.setState(State{Mesh: want, Problems: problems, Up: up, Sites: o.sites, Advertisement: advertisement}, err)
	e.OnReconciled()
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

// observe reads the WireGuard devices into o, and returns the Path to each node. An error from the LaneSelector, such
// as a full disk, is returned separately as lanesErr, because it must not stop the mesh from being updated.
func (e *Engine) observe(ctx context.Context, o *Observation) (paths map[string]overlay.Path, lanesErr, err error) {
	if o.deviceState, err = e.Device.Read(ctx); err != nil {
		return nil, nil, fmt.Errorf("read mesh device: %w", err)
	}
	e.Local.Keys, paths, lanesErr = e.Lanes.Step(ctx, *o)
	if lanesErr != nil {
		lanesErr = fmt.Errorf("select lanes: %w", lanesErr)
	}
	return paths, lanesErr, nil
}

// apply changes the devices from have to want. It does nothing while the local Node is missing, so that an established
// mesh keeps working.
func (e *Engine) apply(ctx context.Context, have, want overlay.Mesh, paths map[string]overlay.Path, problems []overlay.Problem) error {
	for _, p := range problems {
		if p.Kind == overlay.OwnNodeMissing {
			return nil
		}
	}
	have, removals := have.RemoveResetPeers(want, paths)
	plan := overlay.Diff(have, want.ClampRouteMTUs(e.Paths.MTUs(), have.Routes))
	plan.Steps = append(removals, plan.Steps...)
	stuck := e.Paths.PeersToRecreate()
	for _, node := range stuck {
		e.Log.Warn("recreating the WireGuard peer of a node that is alive in gossip but unresponsive in the tunnel", "node", node)
	}
	e.peersToRecreate = append(e.peersToRecreate, stuck...)
	for _, node := range e.peersToRecreate {
		plan.Steps = append(plan.Steps, withoutKeptLanes(want, paths[node]).RecreatePeerPlan(node).Steps...)
	}
	if plan.Empty() {
		e.peersToRecreate = nil // any remaining entries are for deleted nodes
		return nil
	}
	e.AwaitGuardRules(ctx)
	e.Log.Debug("applying mesh changes", "plan", plan.String())
	if err := e.Device.Apply(ctx, plan); err != nil {
		return fmt.Errorf("configure mesh device: %w", err)
	}
	e.peersToRecreate = nil
	return nil
}

// withoutKeptLanes returns m without the peers of the lanes on which p forbids recreating a peer.
func withoutKeptLanes(m overlay.Mesh, p overlay.Path) overlay.Mesh {
	for lane, keep := range p.KeepPeer {
		if keep {
			m.Lanes[lane].Peers = nil
		}
	}
	return m
}

// dropTransientProblems hides the OwnKeyDiffers problem until it has lasted for claimPublishGrace. Every key rotation
// causes that problem briefly, until the new keys reach the Node object.
func (e *Engine) dropTransientProblems(problems []overlay.Problem, now time.Time) []overlay.Problem {
	differs := func(p overlay.Problem) bool { return p.Kind == overlay.OwnKeyDiffers }
	switch {
	case !slices.ContainsFunc(problems, differs):
		e.keyMismatchSince = time.Time{}
	case e.keyMismatchSince.IsZero():
		e.keyMismatchSince = now
	}
	if now.Sub(e.keyMismatchSince) >= claimPublishGrace {
		return problems
	}
	return slices.DeleteFunc(problems, differs)
}

// syncGossipSeeds gives gossip the Nodes' addresses to join, and removes dead members that have no Node.
func (e *Engine) syncGossipSeeds(nodes []overlay.Node, members []overlay.Member) {
	known := map[string]bool{}
	seeds := map[string][]netip.AddrPort{}
	for _, n := range nodes {
		known[n.Name] = true
		if n.Name == e.Local.Name {
			continue
		}
		for _, a := range n.UnderlayIPs() {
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

// setState stores the state, and logs the problems and errors that are new.
func (e *Engine) setState(next State, err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	logged := make(map[overlay.Problem]bool, len(e.state.Problems))
	for _, p := range e.state.Problems {
		logged[p] = true
	}
	for _, p := range next.Problems {
		switch {
		case logged[p]:
		case p.Kind.IsNormalDuringJoin():
			e.Log.Info("waiting for a node to join", "kind", p.Kind, "node", p.Node, "state", p.Detail)
		default:
			e.Log.Warn("mesh problem", "kind", p.Kind, "node", p.Node, "problem", p.Detail)
		}
		if p.Kind == overlay.OwnNodeMissing {
			next.Error = p.Detail
		}
	}
	if err != nil {
		next.Error = err.Error()
		if next.Error != e.state.Error {
			e.Log.Error("failed to reconcile the mesh", "error", err)
		}
	}
	e.state = next
}
