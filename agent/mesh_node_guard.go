package agent

import (
	"context"
	"maps"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/engine"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/ruleset"
)

// addNodeTrafficExceptions adds to x the settings that the nftables table needs to encrypt traffic between node
// addresses. routed contains the other nodes' addresses that are routed into the mesh.
func addNodeTrafficExceptions(x *compile.Exceptions, local overlay.Local, nodes []overlay.Node, routed map[netip.Addr]bool) {
	routing := local.Routing
	i := slices.IndexFunc(nodes, func(n overlay.Node) bool { return n.Name == local.Name })
	if i < 0 {
		return
	}
	targets := routing.PodTargets(local.Name, nodes)
	others := slices.DeleteFunc(nodes[i].TunnelIPs(), func(addr netip.Addr) bool { return slices.Contains(targets.Sources, addr) })
	x.NodeAddresses = slices.Concat(targets.Sources, others)
	x.TargetsBySource = targets.BySecondarySource
	x.OnlyFromKnownNodes = routing.EncryptPodsToNodes && !routing.EncryptNodes && nodes[i].NodeTraffic != overlay.FromAllNodes
	x.FirstPort, x.LastPort = routing.SourcePorts(local.ListenPort)
	x.FirstPrivilegedPort, x.LastPrivilegedPort = routing.PrivilegedSourcePorts(local.ListenPort)
	always, withinSite := routing.BypassPorts(local.ListenPort)
	x.NodeTraffic = compile.TunneledNodeTraffic{
		ExemptPorts: protocolPorts(always), SiteExemptPorts: protocolPorts(withinSite),
		ExemptSources: routing.ExemptSources(x.NodeAddresses), UnderlayMark: overlay.UnderlayMark, TunnelMark: overlay.TunnelMark,
		PodTargets: targets.All(), Resolvers: targets.Resolvers, Gateways: targets.Gateways,
		PodsMark: overlay.PodsToNodesMark, LocalRepliesMark: overlay.LocalRepliesMark,
	}
	x.NodeTraffic.Addresses, x.NodeTraffic.SameSite = overlay.GuardedAddresses(nodes[i], nodes, routed)
}

func protocolPorts(ports []overlay.Port) (out []compile.ProtocolPort) {
	for _, p := range ports {
		out = append(out, compile.ProtocolPort{Protocol: p.Protocol, Port: p.Number})
	}
	return out
}

// routedNodeAddresses returns the node addresses that are routed into the mesh, to which nftables drops unencrypted
// traffic. Until the mesh engine has run, it reads the previous agent's addresses from the kernel, so that this
// protection continues across a restart.
func (mc *meshComponent) routedNodeAddresses() map[netip.Addr]bool {
	if m := mc.joined.Get(); m != nil {
		if mesh := m.engine.State().Mesh; mesh.Lanes[0].Device != "" {
			return mesh.RoutedNodeAddresses()
		}
	}
	guarded, err := nft.ReadSetIPs([]string{ruleset.SetTunneled4, ruleset.SetTunneled6})
	routed := map[netip.Addr]bool{}
	for addr := range guarded {
		routed[addr] = true
	}
	if err != nil {
		mc.log.Warn("cannot read the guarded node addresses; guarding all until the mesh is up", "error", err)
		for _, n := range mc.validatedNodes.List() {
			for _, addr := range n.TunnelIPs() {
				routed[addr] = true
			}
		}
	}
	return routed
}

// isTunnelClosed reports whether nftables drops all traffic from the tunnel, because the kernel still has the deny-all
// table that an agent writes after a reboot.
func (mc *meshComponent) isTunnelClosed() bool {
	if mc.enforcer.Status().Enforcing {
		return false
	}
	own, err := nft.ReadSetIPs([]string{ruleset.SetLocalMeshIPs4, ruleset.SetLocalMeshIPs6})
	return err == nil && len(own) == 0
}

// resumeNodeTraffic waits until the policies are written, so that nftables accepts traffic from the tunnel. It then
// wakes the mesh engine to add the routes to other nodes' addresses.
func (mc *meshComponent) resumeNodeTraffic(ctx context.Context) error {
	if mc.enforcer.Await(ctx, func(*compile.Compiler) {}, func(*compile.Compiler) bool { return true }) == nil {
		mc.nodeWatch.Touch()
	}
	return nil
}

// watchNodeRoutes updates the nftables rules whenever the set of node addresses that are routed into the mesh changes.
// It also makes reverse path filtering take packet marks into account, and keeps clients off the exempt ports.
func (mc *meshComponent) watchNodeRoutes(ctx context.Context, m *joinedMesh) error {
	changed := mc.changed.Subscribe()
	var guarded map[netip.Addr]bool
	var failure, portFailure string
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		}
		routed := m.engine.State().Mesh.RoutedNodeAddresses()
		if guarded == nil || !maps.Equal(routed, guarded) {
			guarded = routed
			mc.propagateNodes()
		}
		if len(routed) == 0 {
			continue
		}
		self, _ := mc.localNode.Node()
		if err := mc.device.EnableSrcValidMark(m.interfaces, self.TunnelIPs()); err != nil && err.Error() != failure {
			failure = err.Error()
			mc.log.Warn("strict rp_filter will drop the connections of rebooted nodes until their agents run", "error", err)
		}
		if err := mc.device.ReserveSourcePorts(slices.Concat(mc.routingConfig().BypassPorts(mc.cfg.WireGuard.Port))); err != nil && err.Error() != portFailure {
			portFailure = err.Error()
			mc.log.Warn("a connection may get an exempt source port, and bypass the tunnel", "error", err)
		}
	}
}

// nodeTrafficProblems reads routes and nftables sets to report node-to-node traffic that bypasses the tunnel, in
// either direction.
func (mc *meshComponent) nodeTrafficProblems(state engine.State, nodes []overlay.Node) []agentapi.Problem {
	out := mc.podsToNodesProblems()
	if !state.Up || len(state.Mesh.NodeAddresses)+len(state.Mesh.Fallbacks) == 0 {
		return out
	}
	out = append(out, engine.NodeRouteProblems(mc.device.NodeRouteConflicts(state.Mesh))...)
	received, err := nft.ReadSetIPs([]string{ruleset.SetCleartext4, ruleset.SetCleartext6})
	if err != nil {
		mc.log.Warn("cannot read which nodes sent unencrypted packets", "error", err)
	}
	return append(out, engine.CleartextSenders(nodes, received)...)
}
