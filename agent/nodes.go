package agent

import (
	"context"
	"net/netip"
	"os"
	"runtime/debug"
	"slices"

	"k8s.io/client-go/tools/cache"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
)

// awaitInitialSync waits until all watches have synced, and then lets the enforcer write the table.
func (a *agent) awaitInitialSync(ctx context.Context) error {
	if err := a.mesh.nodeWatch.WaitSynced(ctx); err != nil {
		return nil
	}
	a.propagateNodes()
	if !cache.WaitForCacheSync(ctx.Done(), a.policy.hasSynced, a.pods.podWatch.HasSynced, a.egress.watch.HasSynced) {
		return nil
	}
	a.propagateNodes() // the first table must reflect all watches that have synced since the call above
	if err := a.policy.input.CompleteStartup(ctx); err != nil {
		return err
	}
	// After the first write, the watches' initial lists are no longer needed. Return their memory to the OS now,
	// because the Go runtime would keep it for minutes.
	if a.policy.enforcer.Await(ctx, func(*compile.Compiler) {}, func(*compile.Compiler) bool { return true }) == nil {
		a.egress.controller.ObjectsChanged()
		debug.FreeOSMemory()
	}
	return nil
}

// watchNodes calls propagateNodes whenever the Nodes, their validated pod CIDRs or the guard of the pod range
// change. It runs even if this node cannot join the mesh (missing gossip key, port in use). Otherwise nftables would
// not learn the pod CIDRs of new nodes, and could let traffic to their pods leave unencrypted.
func (a *agent) watchNodes(ctx context.Context) error {
	if err := a.mesh.validatedNodes.Wait(ctx); err != nil {
		return nil
	}
	nodes, claims := a.mesh.validatedNodes.Changed(), a.mesh.claims.Changed()
	podRange := a.podRange.Changed.Subscribe()
	for {
		a.propagateNodes()
		select {
		case <-ctx.Done():
			return nil
		case <-nodes:
		case <-claims:
		case <-podRange:
		}
	}
}

// propagateNodes passes the current nodes, with their validated pod CIDRs, to everything that depends on them: the
// anti-spoofing and masquerading rules, IPAM, the node firewall and the disk cache.
func (a *agent) propagateNodes() {
	a.nodesMu.Lock()
	defer a.nodesMu.Unlock()
	nodes := a.mesh.validatedNodes.List()
	for _, p := range a.mesh.validatedNodes.NewProblems() {
		a.log.Warn("rejected a Node's pod CIDR or address", "kind", p.Kind, "node", p.Node, "problem", p.Detail)
	}
	n := compilerNetwork(a.node, nodes, a.noMasquerade())
	guard := a.guardedPodAddresses(nodes)
	n.PodRanges, n.NextPodCIDRs = guard.Ranges, guard.NextPodCIDRs
	n.APIServer = a.policy.apiServerWatch.Endpoints()
	n.APIService, _ = netip.ParseAddr(os.Getenv("KUBERNETES_SERVICE_HOST")) // a DNS name is not a Service's
	n.CanReset = a.policy.conntrackLimiter.CanReset()
	n.LogDenials = a.policy.flowObserver.IsRecording()
	n.Exceptions = a.mesh.antiSpoofingExceptions(nodes)
	a.policy.hostFirewalls.reversePath.AddLaneMarks(&n)
	n.Ports = compile.Ports{
		Gossip: a.cfg.Gossip.Port, WireGuard: a.cfg.WireGuard.Port, Probe: a.cfg.Probe.Port, Announce: a.cfg.Announce.Port,
	}
	n.Egress = a.egress.controller.Rules(nodes)
	a.policy.setNetwork(n, func(cidr netip.Prefix) bool { return a.mesh.reservedRanges.Get().AllowsPodCIDR(cidr, nodes) })
	a.policy.setBootIDs(nodes)
	a.pods.setNetwork(n)
	a.nodeFirewall.controller.InputChanged.Notify()
	a.mesh.diskCache.MarkDirty()
}

// noMasquerade returns the external destinations that pods reach without SNAT.
func (e *environment) noMasquerade() []netip.Prefix {
	if e.cfg.Masquerade {
		return e.cfg.NonMasqueradeCIDRs
	}
	return []netip.Prefix{netip.PrefixFrom(netip.IPv4Unspecified(), 0), netip.PrefixFrom(netip.IPv6Unspecified(), 0)}
}

// serviceAndAPIServerRanges returns the Service CIDRs and the API server's IPs.
func (a *agent) serviceAndAPIServerRanges() []netip.Prefix {
	all := slices.Clone(a.mesh.reservedRanges.Get().ServiceCIDRs)
	for _, endpoint := range a.policy.apiServerWatch.Endpoints() {
		all = append(all, netip.PrefixFrom(endpoint.Addr(), endpoint.Addr().BitLen()))
	}
	return all
}

// compilerNetwork converts nodes to the network description that the policy compiler takes.
func compilerNetwork(self string, nodes []overlay.Node, noMasquerade []netip.Prefix) compile.Network {
	n := compile.Network{Node: self, NoMasquerade: noMasquerade}
	for _, node := range nodes {
		n.Nodes = append(n.Nodes, policy.Node{
			Name: node.Name, Labels: node.Labels, PodCIDRs: node.PodCIDRs,
			Addresses: node.Addresses, UnverifiedIPs: node.UnverifiedIPs, MeshIPs: overlay.MeshAddresses(node.PodCIDRs),
		})
		if node.Name == self {
			n.Nodes[len(n.Nodes)-1].SecondaryIPs = node.SecondaryIPs
		}
	}
	return n
}
