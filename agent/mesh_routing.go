package agent

import (
	"context"
	"slices"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/engine"
	"github.com/kithnet/kith/policy/compile"
)

// apiServerPortsTimeout is how long an agent without a disk cache waits to learn the API server's port before it routes
// node traffic.
const apiServerPortsTimeout = 30 * time.Second

// routingConfig returns the routing settings for node-to-node encryption and for migration from another CNI plugin. The
// API server's port is always exempt from encryption.
func (mc *meshComponent) routingConfig() overlay.Routing {
	t := mc.cfg.NodeTraffic
	self, _ := mc.validatedNodes.Get(mc.node)
	return overlay.Routing{
		EncryptNodes: mc.cfg.EncryptNodes, ExemptPorts: slices.Concat(t.ExemptPorts, mc.reservedRanges.APIServerPorts()), GossipPort: mc.cfg.Gossip.Port,
		EncryptPodsToNodes: mc.cfg.EncryptPodsToNodes && mc.checkPodsToNodesSupport(self) == nil, VPNIPs: mc.vpnIPs(self),
		NodeCIDRs: t.CIDRs, VirtualIPs: t.VirtualIPs, Bounds: mc.reservedRanges.Get(),
		Migration: overlay.Migration{Interfaces: mc.cfg.Migration.Interfaces, Nodes: mc.cfg.Migration.Nodes},
	}
}

// routingWithKernelState returns routingConfig, plus the kernel state on which the routes for node traffic depend.
func (mc *meshComponent) routingWithKernelState() overlay.Routing {
	r := mc.routingConfig()
	r.StrictReversePath = mc.strictFamilies()
	if r.AcceptsNodeTraffic(mc.node, mc.validatedNodes.List()) {
		r.TunnelClosed = mc.isTunnelClosed()
	} else if !mc.egress.Active() && len(r.StrictReversePath) == 0 {
		return r
	}
	var err error
	if r.FirstForeignRule, err = mc.device.FirstForeignRules(); err != nil {
		mc.log.Warn("cannot check whether other routing rules precede Kith's", "error", err)
	}
	return r
}

// awaitAPIServerPorts waits until the API server's ports are known, so that they can be exempted from encryption.
// Otherwise a node that lost its disk cache would route its API traffic into a tunnel that peers do not accept yet.
func (mc *meshComponent) awaitAPIServerPorts(ctx context.Context) {
	if mc.validatedNodes.HasSynced() && len(mc.reservedRanges.APIServerPorts()) == 0 && mc.routingConfig().MayTunnelOwnTraffic(mc.node, mc.validatedNodes.List()) {
		limited, cancel := context.WithTimeout(ctx, apiServerPortsTimeout)
		defer cancel()
		mc.reservedRanges.Wait(limited)
	}
}

// antiSpoofingExceptions returns the traffic that Kith's anti-spoofing rules (the guard) must allow for node
// encryption, migration and relays.
func (mc *meshComponent) antiSpoofingExceptions(nodes []overlay.Node) compile.Exceptions {
	routing := mc.routingConfig()
	x := compile.Exceptions{PreviousInterfaces: routing.Migration.Interfaces}
	if routing.AcceptsNodeTraffic(mc.node, nodes) {
		addNodeTrafficExceptions(&x, overlay.Local{Name: mc.node, ListenPort: mc.cfg.WireGuard.Port, Routing: &routing}, nodes, mc.routedNodeAddresses())
		x.NodeTraffic.HasConntrackLabels = mc.kernel.conntrackLabelsErr == nil
	}
	for _, n := range nodes {
		if n.Name != mc.node && routing.Migration.Pending(n) {
			x.PreviousNodes = append(x.PreviousNodes, n.Name)
		}
	}
	if len(overlay.NewSites(mc.node, nodes).Hubs) > 0 {
		x.Relay = overlay.RelayRange()
	}
	return x
}

// advertisement returns the routing features, such as node encryption, that this node advertises to its peers. It
// returns false until the node can accept that traffic. It does not wait for the tunnels of a new node, because those
// to other sites need the advertisement.
func (mc *meshComponent) advertisement() (engine.Advertisement, bool) {
	m := mc.joined.Get()
	if m == nil || len(mc.localNotReadyReasons()) > 0 {
		return engine.Advertisement{}, false
	}
	return m.engine.State().Advertisement, true
}
