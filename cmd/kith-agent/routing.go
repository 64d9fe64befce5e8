package main

import (
	"context"
	"slices"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/engine"
	"github.com/kithnet/kith/policy/compile"
)

// serverPortsTimeout is how long an agent without a disk cache waits to learn the API server's port before it routes
// node traffic.
const serverPortsTimeout = 30 * time.Second

// routingConfig returns the configuration of node traffic and migration. The API server's port is always exempt from
// encryption.
func (a *agent) routingConfig() overlay.Routing {
	t := a.cfg.NodeTraffic
	return overlay.Routing{
		EncryptNodes: a.cfg.EncryptNodes, ExemptPorts: slices.Concat(t.ExemptPorts, a.reservedRanges.ServerPorts()), GossipPort: a.cfg.Gossip.Port,
		NodeCIDRs: t.CIDRs, VirtualIPs: t.VirtualIPs, Bounds: a.reservedRanges.Get(),
		Migration: overlay.Migration{Interfaces: a.cfg.Migration.Interfaces, Nodes: a.cfg.Migration.Nodes},
	}
}

// routingWithKernelState returns routingConfig, plus the kernel state on which the routes for node traffic depend.
func (a *agent) routingWithKernelState() overlay.Routing {
	r := a.routingConfig()
	if !r.AcceptsNodeTraffic(a.node, a.grantedNodes.List()) {
		return r
	}
	r.TunnelClosed = a.isTunnelClosed()
	var err error
	if r.FirstForeignRule, err = a.device.FirstForeignRules(); err != nil {
		a.log.Warn("cannot check whether other routing rules precede Kith's", "error", err)
	}
	return r
}

// awaitServerPorts waits until the API server's ports are known. Otherwise a node that lost its state would route its
// API traffic into a tunnel that peers do not accept yet.
func (a *agent) awaitServerPorts(ctx context.Context) {
	if a.grantedNodes.HasSynced() && len(a.reservedRanges.ServerPorts()) == 0 && a.routingConfig().AcceptsNodeTraffic(a.node, a.grantedNodes.List()) {
		limited, cancel := context.WithTimeout(ctx, serverPortsTimeout)
		defer cancel()
		a.reservedRanges.Wait(limited)
	}
}

// guardExceptions returns the traffic that the nftables guard must admit for node encryption, migration and relays.
func (a *agent) guardExceptions(nodes []overlay.Node) compile.Exceptions {
	routing := a.routingConfig()
	x := compile.Exceptions{PreviousInterfaces: routing.Migration.Interfaces}
	if routing.AcceptsNodeTraffic(a.node, nodes) {
		addNodeTrafficExceptions(&x, overlay.Local{Name: a.node, ListenPort: a.cfg.WireGuard.Port, Routing: &routing}, nodes, a.routedNodeAddresses())
		x.NodeGuard.Labels = len(x.NodeGuard.Addresses) > 0 && a.labelError() == nil
	}
	for _, n := range nodes {
		if n.Name != a.node && routing.Migration.Pending(n) {
			x.PreviousNodes = append(x.PreviousNodes, n.Name)
		}
	}
	if len(overlay.NewSites(a.node, nodes).Hubs) > 0 {
		x.Relay = overlay.RelayRange()
	}
	return x
}

// advertisement returns the routing features that this node advertises to its peers. It returns false until the devices
// and nftables accept that traffic.
func (a *agent) advertisement() (engine.Advertisement, bool) {
	m := a.joined.Get()
	if m == nil || len(a.notReadyReasons()) > 0 {
		return engine.Advertisement{}, false
	}
	return m.engine.State().Advertisement, true
}
