package agent

import (
	"context"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/cmd/kith-agent/internal/podrange"
	"github.com/kithnet/kith/internal/supernet"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy/ruleset"
	"github.com/kithnet/kith/task"
)

// podRangeState is the agent's state for the guard of the pod range.
type podRangeState struct {
	podrange.Tracker
	drops podrange.Drops
	// proxyRanges and apiServers are nil until the first attempt to read them has ended.
	proxyRanges atomic.Pointer[[]netip.Prefix]
	apiServers  atomic.Pointer[[]netip.Addr]
	// hasRanges and hasNextBlocks tell which fields of the latest podrange.Guard are not empty.
	hasRanges, hasNextBlocks atomic.Bool
}

// podRangeGuard returns the addresses that are guarded beside the known pod CIDRs. Ranges is nil only while its sources
// have not been read, so that the enforcer keeps the previous agent's ranges.
func (a *agent) podRangeGuard(nodes []overlay.Node) podrange.Guard {
	hasRead := a.mesh.reservedRanges.HasRead() // before Get, so that the bounds are not older
	proxyRanges, apiServers := a.podRange.proxyRanges.Load(), a.podRange.apiServers.Load()
	c := podrange.Cluster{Config: &a.cfg, Bounds: a.mesh.reservedRanges.Get(), Nodes: nodes}
	if proxyRanges != nil {
		c.ProxyRanges = *proxyRanges
	}
	if apiServers != nil {
		c.APIServers = *apiServers
	}
	// The bounds may not have the API server's current IPs, and an agent that is cut off from it cannot recover.
	for _, endpoint := range a.policy.apiServerWatch.Endpoints() {
		c.Bounds.Reserved = append(c.Bounds.Reserved, overlay.Reserve(endpoint.Addr(), overlay.APIServer))
	}
	guard, err := a.podRange.Guard(c)
	if err != nil {
		a.log.Warn("failed to look for networks in the pod range; packets for a new one are dropped", "error", err)
	}
	knowsRange := len(c.Bounds.Within) > 0 || hasRead && proxyRanges != nil
	if !knowsRange || apiServers == nil {
		guard.Ranges = nil
	} else if guard.Ranges == nil {
		guard.Ranges = []netip.Prefix{} // an empty result ends the guard
	}
	a.podRange.hasRanges.Store(len(guard.Ranges) > 0)
	a.podRange.hasNextBlocks.Store(len(guard.NextBlocks) > 0)
	return guard
}

// podRangeTasks returns the long-lived tasks of the guard, by name.
func (a *agent) podRangeTasks() map[string]task.Func {
	return map[string]task.Func{
		"follow routes":         a.followPodRangeRoutes,
		"follow kube-proxy":     a.followKubeProxy,
		"follow the API server": a.followAPIServerAddresses,
		"renew the node lease":  a.renewNodeLease,
	}
}

// followPodRangeRoutes updates the guard of the pod range when a route into that range changes, as with a VPN.
func (a *agent) followPodRangeRoutes(ctx context.Context) error {
	groups := []uint{unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE, unix.RTNLGRP_LINK, unix.RTNLGRP_IPV4_IFADDR}
	return watchRtnetlink(ctx, groups, a.podRange.Concerns, func() {
		// The kernel deletes an interface's routes after its notification. The pause also limits the dumps while routes
		// flap.
		task.Sleep(ctx, 500*time.Millisecond)
		a.podRange.RoutesChanged()
	})
}

// sourceRefreshInterval is how often the guard's sources that send no events are read again.
const sourceRefreshInterval = 5 * time.Minute

// followKubeProxy reads the pod range from kube-proxy, which may start after the agent, or not run at all. After a
// failure, the last range stays in use.
func (a *agent) followKubeProxy(ctx context.Context) error {
	backoff := task.Backoff{First: time.Second, Last: sourceRefreshInterval}
	for {
		ranges, err := podrange.ReadKubeProxy(ctx, podrange.KubeProxyPort)
		pause, previous := sourceRefreshInterval, a.podRange.proxyRanges.Load()
		if err != nil {
			a.log.Debug("kube-proxy does not give the pod range", "error", err)
			pause = backoff.Next()
		}
		if previous == nil || err == nil && !slices.Equal(ranges, *previous) {
			a.podRange.proxyRanges.Store(&ranges)
			a.podRange.Changed.Notify()
		}
		if !task.Sleep(ctx, pause) {
			return nil
		}
	}
}

// followAPIServerAddresses collects the addresses at which this node or another may reach the API server. It keeps
// earlier ones, because a kubelet's connection or a DNS record is missing just when the API server is in trouble.
func (a *agent) followAPIServerAddresses(ctx context.Context) error {
	const maxAddresses = 256
	bounds := a.mesh.reservedRanges
	bounds.Wait(ctx)
	var known []netip.Addr
	for backoff := (task.Backoff{First: time.Second, Last: sourceRefreshInterval}); ctx.Err() == nil; task.Sleep(ctx, backoff.Next()) {
		named, err := podrange.ResolveHosts(ctx, bounds.ControlPlaneHost(), os.Getenv("KUBERNETES_SERVICE_HOST"))
		if err != nil && ctx.Err() == nil {
			a.log.Warn("failed to resolve the API server's name; a new address in the pod range is dropped", "error", err)
		}
		self, _ := a.mesh.validatedNodes.Get(a.node)
		connected, err := podrange.ConnectedServers(bounds.ServerPorts(), self.PodCIDRs)
		if err != nil {
			a.log.Debug("failed to look for the kubelet's API server", "error", err)
		}
		before := len(known)
		for _, ip := range slices.Concat(named, connected) {
			if !slices.Contains(known, ip) && (len(known) < maxAddresses || slices.Contains(named, ip)) {
				known = append(known, ip)
			}
		}
		if len(known) > before || a.podRange.apiServers.Load() == nil {
			a.podRange.apiServers.Store(new(slices.Clone(known)))
			a.podRange.Changed.Notify()
		}
	}
	return nil
}

// podRangeDiagnostics returns the problem for lasting drops in the pod range.
func (a *agent) podRangeDiagnostics() []agentapi.Problem {
	if !a.podRange.hasRanges.Load() {
		return nil
	}
	isGuarded := sync.OnceValue(func() func(netip.Addr) bool {
		nodes := a.mesh.validatedNodes.List()
		ranges := a.podRangeGuard(nodes).Ranges
		return func(ip netip.Addr) bool {
			isOfNode := slices.ContainsFunc(nodes, func(n overlay.Node) bool { return supernet.AnyContains(n.PodCIDRs, ip) })
			return !isOfNode && supernet.AnyContains(ranges, ip)
		}
	})
	return a.podRange.drops.Diagnostics(time.Now(), a.readPodRangeDrops, func(ip netip.Addr) bool { return isGuarded()(ip) })
}

// readPodRangeDrops returns the time since the last drop for each destination in the pod range.
func (a *agent) readPodRangeDrops() map[netip.Addr]time.Duration {
	ages := map[netip.Addr]time.Duration{}
	for _, set := range []string{ruleset.SetUnknown4, ruleset.SetUnknown6} {
		elements, err := a.policy.table.SetWriter().Remaining(set)
		if err != nil {
			a.log.Warn("failed to read the drops in the pod range", "error", err)
		}
		for element, remaining := range elements {
			if ip, ok := netip.AddrFromSlice([]byte(element.Key.Low)); ok {
				ages[ip] = ruleset.ActiveFor - remaining
			}
		}
	}
	return ages
}
