//go:build ignore

package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"
	"reflect"
	"slices"
	"time"

	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/disk"
	"github.com/kithnet/kith/overlay/engine"
	"github.com/kithnet/kith/overlay/gossip"
	"github.com/kithnet/kith/overlay/kube"
	"github.com/kithnet/kith/overlay/path"
	"github.com/kithnet/kith/overlay/preshared"
	"github.com/kithnet/kith/overlay/probe"
	"github.com/kithnet/kith/overlay/wireguard"
)

const underlayMTU = 1500

// peer wires the mesh of one simulated node, as agent/mesh_join.go does for a real one. It runs Kith's gossip with all
// nodes, and writes its claims to its Node. It pings a member at most every 30 seconds. Its mesh engine, prober and
// wireguard-go see only the real nodes. A fixed pause imitates the pacing of a large mesh, and its other limits are
// those of a small mesh. The benchmark builds it from the same commit as the agents.
type peer struct {
	cluster *cluster
	node    overlay.Node
	ip      netip.Addr
	log     *slog.Logger

	claims    *engine.Claims
	self      *engine.LocalNode
	members   *memberView
	tunnel    *tunnel
	prober    *probe.Prober
	lanes     *engine.Lanes
	published overlay.Publication
}

// open loads the peer's state, and opens its sockets and devices.
func (p *peer) open() error {
	c, name := p.cluster, p.node.Name
	state := disk.Dir(filepath.Join(c.stateDir, name))
	keys, errKeys := wireguard.LoadKeys(state.File(wireguard.KeyFile))
	signer, err := state.LoadSigner()
	if err := errors.Join(errKeys, err); err != nil {
		return err
	}
	p.claims = engine.NewClaims(p.log, c.config.Gossip.Port)
	visible := append(slices.Clone(c.realNodes), name)
	p.self = &engine.LocalNode{
		Log: p.log, Name: name, Port: c.config.WireGuard.Port, Interfaces: p, Claim: engine.NewOwnClaim(p.log, name, state, signer, keys.SignerFor),
		Nodes: engine.NewNodes(c.nodes.newView(visible), nil, func() overlay.PodCIDRBounds { return overlay.PodCIDRBounds{} }, p.claims),
	}
	if err := p.self.UpdateClaim(keys, p.ip); err != nil {
		return err
	}
	if err := p.startGossip(visible); err != nil {
		return err
	}
	p.prober = probe.New(c.config.Probe.Port, path.DefaultConfig())
	if p.tunnel, err = p.openTunnel(keys); err != nil {
		return err
	}
	p.lanes = engine.NewLanes(engine.LanesOptions{
		Log: p.log, Self: preshared.Self{Name: name, UID: p.node.UID, Sign: signer.Sign, Enabled: true}, Keys: keys, Claim: p.self.Claim,
		Peers: p.tunnel, Messages: p.members, PresharedKeys: state, Port: c.config.WireGuard.Port, Probes: p.prober.Paths, LaneMessenger: p.prober,
	})
	return nil
}

func (p *peer) startGossip(visible []string) error {
	keys, err := p.cluster.gossipKeys.Keys()
	if err != nil {
		return err
	}
	_, record := p.self.Claim.Current()
	p.members = &memberView{visible: visible, hiddenSeeds: p.cluster.seeds}
	p.members.Gossip, err = gossip.Start(gossip.Config{
		Name: p.node.Name, Bind: p.cluster.seeds[p.node.Name][0], Keys: keys, Record: record, Verifier: p, Log: p.log,
		// The peers delay each other on the shared cores. With the usual timeout, they would suspect each other, and the
		// refutations would prolong the overload.
		Intervals: gossip.Intervals{Probe: 30 * time.Second},
	})
	return err
}

func (p *peer) startEngine(ctx context.Context) {
	c := p.cluster
	var reconciled task.Signal
	e := &engine.Engine{
		Log: p.log, GossipPort: c.config.Gossip.Port, Nodes: p.self.Nodes, Members: p.members, Claims: p.claims, Device: p.tunnel,
		Paths: p.prober, Lanes: p.lanes, AwaitGuardRules: func(context.Context) {},
		Local: overlay.Local{
			Name: p.node.Name, Devices: p.tunnel.names, ListenPort: c.config.WireGuard.Port,
			Underlay: overlay.FamilyOf(p.ip), UnderlayMTU: underlayMTU, Keepalive: 10 * time.Second,
		},
		OnReconciled: func() {
			reconciled.Notify()
			// The engine sees a small mesh, so add the pause that overlay/internal/pace gives to the whole one.
			time.Sleep(min(time.Duration(len(c.peers))*4*time.Millisecond, 500*time.Millisecond))
		},
	}
	tracker := &engine.PathTracker{
		Log: p.log, Mesh: func() overlay.Mesh { return e.State().Mesh }, Members: p.members.Members, Peers: p.tunnel, Prober: p.prober,
		Rules: noRules{}, Changed: reconciled.Subscribe(), UnderlayMTU: func(netip.AddrPort) (int, int, error) { return underlayMTU, underlayMTU, nil },
	}
	startTasks(ctx, p.members.update, p.lanes.Run, p.prober.Run, p.tunnel.Run, p.tunnel.inside(e.Run), p.tunnel.inside(tracker.Run),
		func(ctx context.Context) error { return p.self.Publish(ctx, p) },
		func(ctx context.Context) error { return p.self.SyncGossip(ctx, p.ip, p.members, c.gossipKeys) })
}

// checkSettled returns nil if this peer sends with its current keys, has both preshared keys with the real node, and
// has received that node's response to a probe through the tunnel.
func (p *peer) checkSettled(node string) error {
	s := p.lanes.Status()
	switch {
	case s.SettledGeneration != s.Generation:
		return fmt.Errorf("it has key generation %d, and has settled in %d", s.Generation, s.SettledGeneration)
	case s.Peers[node].Preshared != [claim.Lanes]engine.PresharedState{engine.PresharedAgreed, engine.PresharedAgreed}:
		return fmt.Errorf("its preshared keys with %s are %q", node, s.Peers[node].Preshared)
	case !slices.ContainsFunc(p.prober.Paths(), func(to path.Path) bool { return to.Node == node && !to.ResponsiveSince.IsZero() }):
		return fmt.Errorf("%s has not responded to a probe", node)
	}
	return nil
}

// Verify implements gossip.Verifier. It accepts the other simulated peers without checking their signatures.
func (p *peer) Verify(h claim.GossipClaim) error {
	if !p.cluster.isReal(h.Name) {
		return nil
	}
	return p.claims.Verify(h)
}

// ReportAddressConflict implements gossip.Verifier.
func (p *peer) ReportAddressConflict(name string) { p.claims.ReportAddressConflict(name) }

// Publish implements engine.Publisher without a watch of its own.
func (p *peer) Publish(ctx context.Context, next overlay.Publication) error {
	if reflect.DeepEqual(next, p.published) {
		return nil
	}
	p.published = next
	writer := kube.New(p.cluster.client, p.node.Name, p.log)
	return writer.Publish(ctx, next)
}

// Addresses implements engine.Interfaces.
func (p *peer) Addresses() ([]overlay.InterfaceAddr, error) {
	return []overlay.InterfaceAddr{{Addr: p.ip}}, nil
}

// SourceTo implements engine.Interfaces.
func (p *peer) SourceTo(netip.Addr) (netip.Addr, error) { return p.ip, nil }

// noRules implements engine.PMTURules for a node without nftables.
type noRules struct{}

func (noRules) ConfirmedMTUs(context.Context) []engine.ConfirmedMTU { return nil }
func (noRules) SetConfirmedMTUs([]engine.ConfirmedMTU)              {}
func (noRules) ICMPDropCounts([]engine.ConfirmedMTU) (map[engine.ConfirmedMTU]uint64, error) {
	return nil, nil
}
