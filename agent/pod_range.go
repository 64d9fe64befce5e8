package agent

import (
	"context"
	"net/netip"
	"os"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/agent/podrange"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/supernet"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy/ruleset"
)

// podRangeState is the agent's state for the guard of the pod range.
type podRangeState struct {
	podrange.Tracker
	drops podrange.DropTracker
	// hasTriedProxy and hasTriedAPIServers are set once the guard no longer waits for that source.
	hasTriedProxy, hasTriedAPIServers atomic.Bool
	// hasRanges and hasNextBlocks tell which fields of the latest podrange.GuardedAddresses are not empty.
	hasRanges, hasNextBlocks atomic.Bool

	// localNode is when the local Node was created, and when this agent first saw it.
	localNode atomic.Pointer[struct{ created, seen time.Time }]

	mu      sync.Mutex
	sources overlay.PodRangeSources // starts with the previous agent's
}

func (s *podRangeState) currentSources() overlay.PodRangeSources {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.sources
}

// updateSources calls update, which must replace a slice to change it.
func (s *podRangeState) updateSources(update func(*overlay.PodRangeSources)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	before := s.sources
	if update(&s.sources); !reflect.DeepEqual(before, s.sources) {
		s.Changed.Notify()
	}
}

func (s *podRangeState) stopWaitingFor(hasTried *atomic.Bool) {
	if !hasTried.Swap(true) {
		s.Changed.Notify()
	}
}

// guardedPodAddresses returns the addresses that are guarded beside the known pod CIDRs. Ranges is nil only while its
// sources have not been read, so that the enforcer keeps the previous agent's ranges.
func (a *agent) guardedPodAddresses(nodes []overlay.Node) podrange.GuardedAddresses {
	hasRead := a.mesh.reservedRanges.HasRead() // before Get, so that the bounds are not older
	hasTriedProxy, hasTriedAPIServers := a.podRange.hasTriedProxy.Load(), a.podRange.hasTriedAPIServers.Load()
	c := podrange.Cluster{Config: &a.cfg, Bounds: a.mesh.reservedRanges.Get(), Nodes: nodes}
	sources := a.podRange.currentSources()
	c.ProxyRanges, c.APIServers = sources.ProxyRanges, sources.APIServers
	// The bounds may not have the API server's current IPs, and an agent that is cut off from it cannot recover.
	for _, endpoint := range a.policy.apiServerWatch.Endpoints() {
		c.Bounds.ReservedRanges = append(c.Bounds.ReservedRanges, overlay.Reserve(endpoint.Addr(), overlay.APIServer))
	}
	guard, err := a.podRange.GuardedAddresses(c)
	if err != nil {
		a.log.Warn("failed to look for networks in the pod range; packets for a new one are dropped", "error", err)
	}
	knowsRange := len(c.Bounds.PodRanges) > 0 || hasRead && hasTriedProxy
	if !knowsRange || !hasTriedAPIServers {
		guard.Ranges = nil
	} else if guard.Ranges == nil {
		guard.Ranges = []netip.Prefix{} // an empty result ends the guard
	}
	a.podRange.hasRanges.Store(len(guard.Ranges) > 0)
	a.podRange.hasNextBlocks.Store(len(guard.NextPodCIDRs) > 0)
	return guard
}

// podRangeTasks returns the long-lived tasks of the guard, by name.
func (a *agent) podRangeTasks() map[string]task.Func {
	return map[string]task.Func{
		"follow routes":         a.watchPodRangeRoutes,
		"follow kube-proxy":     a.pollKubeProxy,
		"follow the API server": a.pollAPIServerAddresses,
		"renew the node lease":  a.renewNodeWatchTimer,
	}
}

// watchPodRangeRoutes updates the guard of the pod range when a route into that range changes, as with a VPN.
func (a *agent) watchPodRangeRoutes(ctx context.Context) error {
	groups := []uint{unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE, unix.RTNLGRP_LINK, unix.RTNLGRP_IPV4_IFADDR}
	return watchRtnetlink(ctx, groups, a.podRange.IsRelevant, func() {
		// The kernel deletes an interface's routes after its notification. The pause also limits the dumps while routes
		// flap.
		task.Sleep(ctx, 500*time.Millisecond)
		a.podRange.RoutesChanged()
	})
}

// sourceRefreshInterval is how often the guard's sources that send no events are read again.
const sourceRefreshInterval = 5 * time.Minute

// pollKubeProxy reads the pod range from kube-proxy, which may start after the agent, or not run at all. After a
// failure, the last range stays in use, even the previous agent's.
func (a *agent) pollKubeProxy(ctx context.Context) error {
	backoff := task.Backoff{Initial: time.Second, Max: sourceRefreshInterval}
	for {
		ranges, err := podrange.ReadKubeProxy(ctx, podrange.KubeProxyPort)
		pause := sourceRefreshInterval
		if err == nil {
			a.podRange.updateSources(func(s *overlay.PodRangeSources) { s.ProxyRanges = ranges })
		} else {
			a.log.Debug("kube-proxy does not give the pod range", "error", err)
			pause = backoff.Next()
		}
		a.podRange.stopWaitingFor(&a.podRange.hasTriedProxy)
		if !task.Sleep(ctx, pause) {
			return nil
		}
	}
}

// pollAPIServerAddresses collects the addresses at which this node or another may reach the API server.
func (a *agent) pollAPIServerAddresses(ctx context.Context) error {
	const maxGuardDelay = 5 * time.Second // a failing request or a slow DNS server must not leave the range unguarded
	if err := a.mesh.validatedNodes.Wait(ctx); err != nil {
		return nil
	}
	stopWaiting := func() { a.podRange.stopWaitingFor(&a.podRange.hasTriedAPIServers) }
	defer time.AfterFunc(maxGuardDelay, stopWaiting).Stop()
	bounds := a.mesh.reservedRanges
	var hasCluster, hasResolved, hasReplacedCached bool
	for backoff := (task.Backoff{Initial: time.Second, Max: sourceRefreshInterval}); ctx.Err() == nil; {
		self, _ := a.mesh.validatedNodes.Get(a.node)
		connected, err := podrange.ConnectedAPIServers(bounds.APIServerPorts(), self.PodCIDRs, bounds.Get().ServiceCIDRs)
		if err != nil {
			a.log.Debug("failed to look for the kubelet's API server", "error", err)
		}
		a.exemptAPIServers(connected)
		knowsNames := bounds.HasRead()
		named, err := podrange.ResolveHosts(ctx, bounds.ControlPlaneHost(), os.Getenv("KUBERNETES_SERVICE_HOST"))
		if err != nil && ctx.Err() == nil {
			a.log.Warn("failed to resolve the API server's name; a new address in the pod range is dropped", "error", err)
		}
		a.exemptAPIServers(named)
		if knowsNames && err == nil {
			a.podRange.updateSources(func(s *overlay.PodRangeSources) {
				s.LoadBalancers = slices.SortedFunc(slices.Values(named), netip.Addr.Compare)
			})
			// Later results only add addresses, because a DNS server may return some of them at a time.
			if !hasReplacedCached && bounds.RetainLoadBalancers(named) {
				a.mesh.nodeWatch.Touch()
			}
			hasReplacedCached = true
		}
		validated := a.mesh.savedCache.Nodes // until the names are resolved, this agent has accepted pod CIDRs unchecked
		if hasResolved {
			validated = a.mesh.validatedNodes.List()
		}
		if bounds.AddLoadBalancers(named, validated) {
			a.mesh.nodeWatch.Touch()
		}
		pause, cancel := context.WithTimeout(ctx, backoff.Next())
		if hasCluster {
			hasResolved = hasResolved || err == nil
			stopWaiting()
			<-pause.Done()
		} else {
			bounds.Wait(pause)
			hasCluster = pause.Err() == nil
		}
		cancel()
	}
	return nil
}

// exemptAPIServers adds addresses that the guard must spare. It keeps the latest earlier ones, because a kubelet's
// connection or a DNS record is missing just when the API server is in trouble.
func (a *agent) exemptAPIServers(ips []netip.Addr) {
	const maxAddresses = 256
	a.podRange.updateSources(func(s *overlay.PodRangeSources) {
		known := slices.Clone(s.APIServers)
		for _, ip := range ips {
			if !slices.Contains(known, ip) {
				known = append(known, ip)
			}
		}
		excess := len(known) - maxAddresses
		s.APIServers = slices.DeleteFunc(known, func(ip netip.Addr) bool {
			isEvicted := excess > 0 && !slices.Contains(ips, ip)
			if isEvicted {
				excess--
			}
			return isEvicted
		})
	})
}

// podRangeProblems returns the problem for lasting drops in the pod range.
func (a *agent) podRangeProblems() []agentapi.Problem {
	if !a.podRange.hasRanges.Load() {
		return nil
	}
	isGuarded := sync.OnceValue(func() func(netip.Addr) bool {
		nodes := a.mesh.validatedNodes.List()
		ranges := a.guardedPodAddresses(nodes).Ranges
		return func(ip netip.Addr) bool {
			isOfNode := slices.ContainsFunc(nodes, func(n overlay.Node) bool { return supernet.AnyContains(n.PodCIDRs, ip) })
			return !isOfNode && supernet.AnyContains(ranges, ip)
		}
	})
	return a.podRange.drops.Problems(time.Now(), a.readPodRangeDrops, func(ip netip.Addr) bool { return isGuarded()(ip) })
}

// readPodRangeDrops returns the time since the last drop for each destination in the pod range.
func (a *agent) readPodRangeDrops() map[netip.Addr]time.Duration {
	ages := map[netip.Addr]time.Duration{}
	for _, set := range []string{ruleset.SetUnknown4, ruleset.SetUnknown6} {
		elements, err := a.policy.table.SetWriter().RemainingTimeouts(set)
		if err != nil {
			a.log.Warn("failed to read the drops in the pod range", "error", err)
		}
		for element, remaining := range elements {
			if ip, ok := netip.AddrFromSlice([]byte(element.Key.Low)); ok {
				ages[ip] = ruleset.DynamicSetTimeout - remaining
			}
		}
	}
	return ages
}
