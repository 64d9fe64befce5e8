package agent

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/internal/task"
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
)

// joinedMesh holds the parts of the mesh that exist only after the node has joined gossip.
type joinedMesh struct {
	gossip *gossip.Gossip
	prober *probe.Prober
	engine *engine.Engine
	// lanes rotates keys across the two WireGuard devices (lanes).
	lanes        *engine.Lanes
	routeMonitor *engine.RouteMonitor

	interfaces *wireguard.Interfaces
}

const (
	// peerKeepalive is WireGuard's persistent keepalive interval. It keeps the return path open through stateful
	// firewalls between nodes, and makes a peer handshake with a restarted node before that node sends anything.
	peerKeepalive = 10 * time.Second
	// guardRulesTimeout is how long a mesh update waits until the nftables rules against spoofed and unencrypted
	// traffic (the guard) include the update's nodes. Without a limit, a table that the kernel rejects would block mesh
	// updates and partition the cluster.
	guardRulesTimeout = 5 * time.Second
)

// runMesh waits for this node's address and the gossip key, joins gossip, and then reconciles the WireGuard devices.
func (mc *meshComponent) runMesh(ctx context.Context) error {
	if err := mc.validatedNodes.Wait(ctx); err != nil {
		return nil
	}
	keys, err := mc.awaitGossipKeys(ctx)
	if err != nil {
		return task.IgnoreCanceled(ctx, err)
	}
	_, storedClaim := mc.localNode.Claim.Current()
	var local overlay.Local
	var address netip.Addr
	members, err := mc.joinGossip(ctx, func() (_ *gossip.Gossip, err error) {
		// Look up the address on every attempt, because it may change meanwhile.
		if local, address, err = mc.localSettings(); err != nil {
			return nil, err
		}
		if _, signed := mc.localNode.Claim.Current(); signed == nil {
			if err := engine.AdoptGeneration(mc.node, mc.keys, mc.claims.SetNodes(mc.validatedNodes.List())); err != nil {
				return nil, err
			}
		}
		if err := mc.localNode.UpdateClaim(mc.keys, address); err != nil {
			return nil, err
		}
		_, claim := mc.localNode.Claim.Current()
		return gossip.Start(gossip.Config{
			Name: mc.node, Bind: netip.AddrPortFrom(address, mc.cfg.Gossip.Port), Keys: keys,
			Record: claim, Verifier: mc.claims, Log: mc.log,
		})
	})
	if err != nil {
		return task.IgnoreCanceled(ctx, err)
	}
	mc.awaitAPIServerPorts(ctx)
	m := mc.newJoinedMesh(local, members, storedClaim)
	mc.joined.Set(m)
	mc.announcer.NodesToSkip = m.nodesWithoutSession
	tracker := &engine.PathTracker{
		Log: mc.log, Mesh: func() overlay.Mesh { return m.engine.State().Mesh }, Members: members.Members, Peers: mc.device,
		UnderlayMTU: mc.device.UnderlayMTUFunc(local.UnderlayMTU), Prober: m.prober, Rules: pathMTURules{mc.enforcer}, Changed: mc.changed.Subscribe(),
		// A ping to another site would travel through the tunnel.
		PingFails: func(node string) bool { return !m.engine.State().Sites.IsRemote(node) && !members.Ping(node) },
	}
	g, ctx := errgroup.WithContext(ctx)
	for _, run := range []task.Func{
		members.Run, m.engine.Run, m.lanes.Run, m.prober.Run, tracker.Run, mc.announcer.Run, mc.maintainAnnouncer, mc.resumeNodeTraffic,
		func(ctx context.Context) error { return mc.monitorRoutes(ctx, m) },
		func(ctx context.Context) error { return mc.watchKeyAcceptance(ctx, m) },
		func(ctx context.Context) error { return mc.watchNodeRoutes(ctx, m) },
		func(ctx context.Context) error { return mc.localNode.SyncGossip(ctx, address, members, mc.gossipKeys) },
		func(ctx context.Context) error {
			return engine.PinNeighbors(ctx, mc.log, &wireguard.NeighborPinner{Revision: mc.device.Revision}, mc.reservedRanges, mc.validatedNodes)
		},
	} {
		g.Go(func() error { return run(ctx) })
	}
	return g.Wait()
}

// joinPendingReason returns why a new node must not start pods yet, or "" if it may.
func (mc *meshComponent) joinPendingReason() string {
	const maxNames = 3
	if m := mc.joined.Get(); m != nil {
		if awaited := m.lanes.Status().AwaitedPeers; len(awaited) > 0 {
			return "this node is joining the mesh: waiting for tunnels to " + phrase.List(awaited, maxNames)
		}
		if mc.awaitsPodsAdvertisement(m.engine.State()) {
			return "this node is joining the mesh: waiting for its annotation " + overlay.NodeTrafficAnnotation
		}
	}
	return ""
}

// awaitGossipKeys returns the gossip keys once they are known. Every new node waits for them, so it logs no warning.
// The watch of the Secret logs its own failures.
func (mc *meshComponent) awaitGossipKeys(ctx context.Context) ([][]byte, error) {
	changed := mc.gossipKeys.Changed()
	for {
		keys, err := mc.gossipKeys.Keys()
		if err == nil {
			return keys, nil
		}
		mc.log.Info("waiting for the gossip Secret")
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-changed:
		}
	}
}

// newJoinedMesh wires the mesh. storedClaim is the claim that an earlier agent signed, or nil on a new node.
func (mc *meshComponent) newJoinedMesh(local overlay.Local, members *gossip.Gossip, storedClaim []byte) *joinedMesh {
	self, _ := mc.localNode.Node()
	m := &joinedMesh{gossip: members, prober: probe.New(mc.cfg.Probe.Port, path.DefaultConfig()), interfaces: mc.device.Interfaces()}
	m.prober.IsSynced = func() bool { return mc.enforcer.Status().Enforcing }
	m.prober.OnSynced = mc.nodeSynced.Notify
	if err := m.prober.EnableLanes(compile.Devices); err != nil {
		mc.log.Error("traffic cannot move off a stalled lane", "error", err)
	}
	m.lanes = engine.NewLanes(engine.LanesOptions{
		Log: mc.log, Self: preshared.Self{Name: mc.node, UID: self.UID, Sign: mc.claimSigner.Sign, Enabled: mc.cfg.WireGuard.PresharedKeys},
		Keys: mc.keys, Claim: mc.localNode.Claim, Peers: mc.device, Messages: members, PresharedKeys: mc.stateDir, RotationInterval: mc.cfg.WireGuard.Rotation,
		Port: mc.cfg.WireGuard.Port, Probes: m.prober.Paths, LaneMessenger: m.prober, Requests: mc.stateDir, SaveClaims: mc.diskCache.Flush,
		NewNode: storedClaim == nil, IsOtherwiseNotReady: func() bool { return len(mc.localNotReadyReasons()) > 0 },
	})
	m.engine = &engine.Engine{
		Log: mc.log, Local: local, GossipPort: mc.cfg.Gossip.Port, Nodes: mc.validatedNodes, Members: members, Claims: mc.claims, Device: mc.device,
		Paths: m.prober, Lanes: m.lanes, AwaitGuardRules: mc.awaitGuardRules, EgressRoutes: mc.egress.Routes,
		Routing: mc.routingWithKernelState, NATEndpoints: func() overlay.NATEndpoints { return m.lanes.Status().NATEndpoints }, Advertise: mc.nodeWatch.Touch,
	}
	m.engine.OnReconciled = func() {
		if m.engine.State().Up {
			mc.egress.RoutesInstalled()
		}
		mc.readyChanged.Notify()
		mc.changed.Notify()
	}
	m.routeMonitor = &engine.RouteMonitor{Log: mc.log, State: m.engine.State, StateChanged: mc.changed.Subscribe(), HasMisroutedPackets: watchMisroutedPackets()}
	return m
}

// watchMisroutedPackets returns a function that reports whether the guard has dropped packets for pods since the
// previous call, because they were about to leave outside the tunnel.
func watchMisroutedPackets() func() bool {
	counters := nft.NewCounterReader()
	return func() bool {
		counted, _ := counters.Read() // a failure is no evidence, and the metrics report it
		return slices.ContainsFunc(counted, func(c ruleset.RuleCounter) bool {
			return c.Chain == "postrouting" && compile.DropCauseOf(c.Chain, c.Sets) == compile.CleartextOut
		})
	}
}

// monitorRoutes watches for routes and routing rules that override the mesh's, until ctx is canceled.
func (mc *meshComponent) monitorRoutes(ctx context.Context, m *joinedMesh) error {
	check, err := wireguard.OpenRouteCheck(kithInterfacePrefix)
	if err != nil {
		return err
	}
	check.SetNodeIPs(func() []netip.Addr {
		self, _ := mc.localNode.Node()
		return self.UnderlayIPs()
	})
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return check.Run(ctx) })
	g.Go(func() error { return m.routeMonitor.Run(ctx, check) })
	return errors.Join(g.Wait(), check.Close())
}

// joinGossip calls start until it succeeds, and reports the last error in the node's status. It retries instead of
// exiting, because errors such as a port in use or a full disk can clear, and existing pods keep working meanwhile.
func (mc *meshComponent) joinGossip(ctx context.Context, start func() (*gossip.Gossip, error)) (*gossip.Gossip, error) {
	return task.Retry(ctx, mc.log, "mesh membership", func() (*gossip.Gossip, error) {
		g, err := start()
		if errors.Is(err, unix.EADDRINUSE) {
			err = fmt.Errorf("%w: another process on this node uses the port: find it with \"ss -lntup\", or change gossip.port on all nodes", err)
		}
		mc.localNode.SetError(err)
		return g, err
	})
}

// localSettings returns this node's mesh settings and its underlay address.
func (mc *meshComponent) localSettings() (overlay.Local, netip.Addr, error) {
	address, err := mc.localNode.Address()
	if err != nil {
		return overlay.Local{}, netip.Addr{}, err
	}
	mtu := mc.cfg.Underlay.MTU
	if mtu == 0 {
		if mtu, err = wireguard.UnderlayMTU(address); err != nil {
			return overlay.Local{}, netip.Addr{}, err
		}
	}
	public, _ := mc.keys.Public()
	return overlay.Local{
		Name: mc.node, Keys: public, Devices: compile.Devices, ListenPort: mc.cfg.WireGuard.Port,
		Underlay: overlay.FamilyOf(address), UnderlayMTU: mtu, Keepalive: peerKeepalive,
	}, address, nil
}

// awaitGuardRules queues an nftables update for the current nodes, and waits until it is written, for at most
// guardRulesTimeout.
func (mc *meshComponent) awaitGuardRules(ctx context.Context) {
	mc.propagateNodes()
	limited, cancel := context.WithTimeout(ctx, guardRulesTimeout)
	defer cancel()
	if err := mc.input.WaitWritten(limited); err != nil && ctx.Err() == nil {
		mc.log.Warn("updating the mesh before nftables has rules for its nodes", "error", err)
	}
}
