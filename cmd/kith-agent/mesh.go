package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/config"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/engine"
	"github.com/kithnet/kith/overlay/gossip"
	"github.com/kithnet/kith/overlay/path"
	"github.com/kithnet/kith/overlay/preshared"
	"github.com/kithnet/kith/overlay/probe"
	"github.com/kithnet/kith/overlay/wireguard"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/ruleset"
	"github.com/kithnet/kith/task"
)

// joinedMesh holds the parts of the mesh that exist only after the node has joined gossip.
type joinedMesh struct {
	gossip *gossip.Gossip
	prober *probe.Prober
	engine *engine.Engine
	lanes  *engine.Lanes
	routes *engine.RouteMonitor

	interfaces *wireguard.Interfaces
	labelError func() error // reports whether conntrack labels are unsupported; probes the kernel only once
}

const (
	// peerKeepalive is WireGuard's persistent keepalive interval. It keeps the return path open through stateful
	// firewalls between nodes, and makes a peer handshake with a restarted node before that node sends anything.
	peerKeepalive = 10 * time.Second
	// guardTimeout is how long a mesh update waits for the nftables guard to cover its nodes. The wait is limited so
	// that a table that the kernel rejects cannot partition the nodes.
	guardTimeout = 5 * time.Second
)

// runMesh waits for this node's address and the gossip key, joins gossip, and then reconciles the WireGuard devices.
func (a *agent) runMesh(ctx context.Context) error {
	if err := a.grantedNodes.Wait(ctx); err != nil {
		return nil
	}
	keys, err := task.Retry(ctx, a.log, "gossip key", a.gossipKeys.Keys)
	if err != nil {
		return task.IgnoreCanceled(ctx, err)
	}
	var local overlay.Local
	var address netip.Addr
	members, err := a.joinGossip(ctx, func() (_ *gossip.Gossip, err error) {
		// Look up the address on every attempt, because it may change meanwhile.
		if local, address, err = a.localSettings(); err != nil {
			return nil, err
		}
		if err := a.self.Introduce(a.keys, address); err != nil {
			return nil, err
		}
		_, claim := a.self.Claim.Current()
		return gossip.Start(gossip.Config{
			Name: a.node, Bind: netip.AddrPortFrom(address, a.cfg.Gossip.Port), Keys: keys,
			Record: claim, Verifier: a.claims, Log: a.log,
		})
	})
	if err != nil {
		return task.IgnoreCanceled(ctx, err)
	}
	a.awaitServerPorts(ctx)
	m := a.newJoinedMesh(local, members)
	a.joined.Set(m)
	a.announcer.Skip = m.nodesWithoutSession
	tracker := &engine.PathTracker{
		Log: a.log, Mesh: func() overlay.Mesh { return m.engine.State().Mesh }, Members: members.Members, Peers: a.device,
		Carrier: a.device.Carrier(local.UnderlayMTU), Prober: m.prober, Rules: pathMTURules{a}, Changed: a.meshChanged.Subscribe(),
	}
	g, ctx := errgroup.WithContext(ctx)
	for _, run := range []task.Func{
		members.Run, m.engine.Run, m.lanes.Run, m.prober.Run, tracker.Run, a.announcer.Run, a.maintainAnnouncer, m.checkRoutes, a.resumeNodeTraffic,
		func(ctx context.Context) error { return a.followNodeRoutes(ctx, m) },
		func(ctx context.Context) error { return a.self.Follow(ctx, address, members, a.gossipKeys) },
		func(ctx context.Context) error {
			return engine.KeepNeighbours(ctx, a.log, &wireguard.Neighbours{}, a.reservedRanges, a.grantedNodes)
		},
	} {
		g.Go(func() error { return run(ctx) })
	}
	return g.Wait()
}

func (a *agent) newJoinedMesh(local overlay.Local, members *gossip.Gossip) *joinedMesh {
	self, _ := a.self.Node()
	m := &joinedMesh{gossip: members, prober: probe.New(a.cfg.Probe.Port, path.Defaults()), interfaces: a.device.Interfaces()}
	m.labelError = sync.OnceValue(func() error {
		err := nft.CanLabel()
		if err != nil {
			a.log.Warn("replies to unencrypted connections from other nodes enter the tunnel; see nodeTraffic.exemptPorts and virtualIPs", "error", err)
		}
		return err
	})
	m.lanes = engine.NewLanes(engine.LanesOptions{
		Log: a.log, Self: preshared.Self{Name: a.node, UID: self.UID, Sign: a.signer.Sign, Willing: a.cfg.WireGuard.PresharedKeys},
		Keys: a.keys, Claim: a.self.Claim, Peers: a.device, Messages: members, Secrets: a.stateDir, Every: a.cfg.WireGuard.Rotation,
		Port: a.cfg.WireGuard.Port, Probes: m.prober.Paths,
	})
	m.engine = &engine.Engine{
		Log: a.log, Local: local, GossipPort: a.cfg.Gossip.Port, Nodes: a.grantedNodes, Members: members, Claims: a.claims, Device: a.device,
		Paths: m.prober, Lanes: m.lanes, Guard: a.awaitGuardRules, Changed: func() { a.readyChanged.Notify(); a.meshChanged.Notify() },
		Routing: a.routingWithKernelState, NATEndpoints: func() overlay.NATEndpoints { return m.lanes.Status().NATEndpoints }, Advertise: a.nodeWatch.Touch,
	}
	m.routes = &engine.RouteMonitor{Log: a.log, State: m.engine.State, StateChanged: a.meshChanged.Subscribe()}
	return m
}

// checkRoutes watches for routes and routing rules that override the mesh's, until ctx is canceled.
func (m *joinedMesh) checkRoutes(ctx context.Context) error {
	check, err := wireguard.OpenRouteCheck(kithInterfacePrefix)
	if err != nil {
		return err
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return check.Run(ctx) })
	g.Go(func() error { return m.routes.Run(ctx, check) })
	return errors.Join(g.Wait(), check.Close())
}

// joinGossip calls start until it succeeds, and reports the last error in the node's status. Retrying helps because
// another process may release the port or a full disk may be cleaned up, and meanwhile pods keep working with the
// kernel's existing state.
func (a *agent) joinGossip(ctx context.Context, start func() (*gossip.Gossip, error)) (*gossip.Gossip, error) {
	return task.Retry(ctx, a.log, "mesh membership", func() (*gossip.Gossip, error) {
		g, err := start()
		if errors.Is(err, unix.EADDRINUSE) {
			err = fmt.Errorf("%w: another process on this node uses the port: find it with \"ss -lntup\", or change gossip.port on all nodes", err)
		}
		a.self.SetObstacle(err)
		return g, err
	})
}

// localSettings returns this node's mesh settings and its underlay address.
func (a *agent) localSettings() (overlay.Local, netip.Addr, error) {
	address, err := a.self.Address()
	if err != nil {
		return overlay.Local{}, netip.Addr{}, err
	}
	mtu := a.cfg.Underlay.MTU
	if mtu == 0 {
		if mtu, err = wireguard.UnderlayMTU(address); err != nil {
			return overlay.Local{}, netip.Addr{}, err
		}
	}
	public, _ := a.keys.Public()
	return overlay.Local{
		Name: a.node, Keys: public, Devices: compile.Devices, ListenPort: a.cfg.WireGuard.Port,
		Underlay: overlay.FamilyOf(address), UnderlayMTU: mtu, Keepalive: peerKeepalive,
	}, address, nil
}

// discardClonedState makes a node that was cloned from another node's disk generate its own keys. It runs before any
// are loaded.
func (a *agent) discardClonedState() error {
	cloned, err := a.stateDir.DiscardIfCloned(a.node, wireguard.KeyFile)
	if cloned {
		a.log.Warn("the state directory belongs to a node with another name (cloned disk or renamed node); generating new keys", "directory", a.stateDir)
	}
	return err
}

// newSelf creates the local node's mesh identity, with the underlay address selection from the configuration.
func (a *agent) newSelf() (*engine.Self, error) {
	u := a.cfg.Underlay
	family, err := overlay.ParseFamily(string(u.Family))
	if err != nil {
		return nil, err
	}
	return &engine.Self{
		Log: a.log, Name: a.node, Port: a.cfg.WireGuard.Port, Nodes: a.grantedNodes, Interfaces: a.device.Interfaces(), OwnInterfaces: kithInterfacePrefix,
		Claim:      engine.NewOwnClaim(a.log, a.node, a.stateDir, a.signer, a.keys.Prover),
		Choice:     overlay.Choice{Family: family, Interface: u.Interface, CIDRs: u.CIDRs, Reaches: u.Reaches},
		Targets:    func() ([]netip.Addr, error) { return resolveReaches(u.Reaches, a.reservedRanges.Servers()) },
		APIServers: a.reservedRanges.Servers, Advertisement: a.advertisement,
	}, nil
}

// resolveReaches returns the addresses that the setting underlay.reaches refers to.
func resolveReaches(target string, servers []netip.Addr) ([]netip.Addr, error) {
	switch {
	case target != config.ReachesAPIServer:
		addr, err := netip.ParseAddr(target)
		return []netip.Addr{addr}, err
	case len(servers) == 0:
		return nil, errors.New("underlay.reaches api-server: the API server's addresses are not known yet (EndpointSlice default/kubernetes): " +
			"if this persists, set underlay.reaches to one of them")
	}
	return servers, nil
}

// awaitGuardRules returns once the nftables guard covers the current nodes, or after guardTimeout.
func (a *agent) awaitGuardRules(ctx context.Context) {
	a.propagateNodes()
	limited, cancel := context.WithTimeout(ctx, guardTimeout)
	defer cancel()
	if err := a.input.Written(limited); err != nil && ctx.Err() == nil {
		a.log.Warn("updating the mesh before nftables has rules for its nodes", "error", err)
	}
}

// pathMTURules applies the path MTUs that the engine has confirmed (its proofs) through the enforcer.
type pathMTURules struct{ *agent }

func (r pathMTURules) Proved(ctx context.Context) (out []engine.Proof) {
	for _, p := range r.enforcer.Proved(ctx) {
		out = append(out, engine.Proof(p))
	}
	return out
}

func (r pathMTURules) SetProved(all []engine.Proof) {
	proved := make([]ruleset.Proof, len(all))
	for i, p := range all {
		proved[i] = ruleset.Proof(p)
	}
	r.enforcer.Update(func(c *compile.Compiler) { c.SetProved(proved) })
}

func (pathMTURules) Contradictions(all []engine.Proof) (map[engine.Proof]uint64, error) {
	var chains []string
	for _, p := range all {
		chains = append(chains, ruleset.Proof(p).Chain())
	}
	dropped, err := nft.Dropped(chains)
	out := make(map[engine.Proof]uint64, len(all))
	for _, p := range all {
		out[p] = dropped[ruleset.Proof(p).Chain()]
	}
	return out, err
}
