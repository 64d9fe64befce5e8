package engine

import (
	"cmp"
	"context"
	"log/slog"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kithnet/kith/internal/supernet"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay"
)

// PodCIDRBoundsTracker tracks the address ranges that pod CIDRs must stay within, and the reserved ranges that they
// must not overlap. A range that it cannot determine imposes no restriction.
type PodCIDRBoundsTracker struct {
	log                 *slog.Logger
	node                string
	configuredPodRanges []netip.Prefix
	readLocalReserved   func() ([]overlay.ReservedRange, error)

	clusterRead chan struct{} // closed once the cluster's ranges have been read from the API server
	hasRead     atomic.Bool

	mu            sync.Mutex
	localReserved []overlay.ReservedRange // this node's gateways and DNS servers
	cluster       overlay.ClusterAddresses
	loadBalancers []netip.Addr
}

// NewPodCIDRBoundsTracker returns a tracker for the named node. configured are the pod ranges from the configuration,
// if any. reserved returns the addresses that the node must reach outside the tunnel.
func NewPodCIDRBoundsTracker(log *slog.Logger, node string, configured []netip.Prefix, reserved func() ([]overlay.ReservedRange, error)) *PodCIDRBoundsTracker {
	b := &PodCIDRBoundsTracker{log: log, node: node, configuredPodRanges: configured, readLocalReserved: reserved, clusterRead: make(chan struct{})}
	b.refreshLocalReserved()
	return b
}

// Get returns the currently known ranges.
func (b *PodCIDRBoundsTracker) Get() overlay.PodCIDRBounds {
	b.mu.Lock()
	defer b.mu.Unlock()
	out := overlay.PodCIDRBounds{Self: b.node, PodRanges: b.configuredPodRanges, ServiceCIDRs: b.cluster.ServiceCIDRs, ReservedRanges: slices.Clone(b.localReserved)}
	out.LoadBalancers = b.loadBalancers
	if len(out.PodRanges) == 0 {
		out.PodRanges = b.cluster.PodRanges
	}
	for _, addr := range b.cluster.APIServers {
		out.ReservedRanges = append(out.ReservedRanges, overlay.Reserve(addr, overlay.APIServer))
	}
	return out
}

// APIServers returns the API server's IPs from its EndpointSlice.
func (b *PodCIDRBoundsTracker) APIServers() []netip.Addr {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.cluster.APIServers
}

// APIServerPorts returns the ports of the API server.
func (b *PodCIDRBoundsTracker) APIServerPorts() []uint16 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.cluster.APIServerPorts
}

// ControlPlaneHost returns the IP or DNS name in kubeadm's controlPlaneEndpoint, or "".
func (b *PodCIDRBoundsTracker) ControlPlaneHost() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.cluster.ControlPlaneHost
}

// AddLoadBalancers reserves the addresses of the API server's names, and reports whether one is new. It skips those in
// the pod CIDRs of the settled nodes, because a DNS record must not disconnect running pods.
func (b *PodCIDRBoundsTracker) AddLoadBalancers(ips []netip.Addr, settled []overlay.Node) (changed bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, ip := range ips {
		isInUse := slices.ContainsFunc(settled, func(n overlay.Node) bool { return supernet.AnyContains(n.PodCIDRs, ip) })
		if !isInUse && !slices.Contains(b.loadBalancers, ip) {
			b.loadBalancers, changed = append(slices.Clip(b.loadBalancers), ip), true
		}
	}
	return changed
}

// RetainLoadBalancers releases the reserved addresses that are not among ips, and reports whether there was one.
func (b *PodCIDRBoundsTracker) RetainLoadBalancers(ips []netip.Addr) (changed bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	before := len(b.loadBalancers)
	b.loadBalancers = slices.DeleteFunc(slices.Clone(b.loadBalancers), func(ip netip.Addr) bool { return !slices.Contains(ips, ip) })
	return len(b.loadBalancers) < before
}

// Wait blocks until Run has read the cluster's ranges, or ctx is canceled.
func (b *PodCIDRBoundsTracker) Wait(ctx context.Context) {
	select {
	case <-b.clusterRead:
	case <-ctx.Done():
	}
}

// HasRead reports whether Run has read the cluster's ranges, or has been denied access for about a minute.
func (b *PodCIDRBoundsTracker) HasRead() bool { return b.hasRead.Load() }

func (b *PodCIDRBoundsTracker) refreshLocalReserved() {
	local, err := b.readLocalReserved()
	if err != nil {
		b.log.Warn("failed to read the node's gateways or DNS servers; a pod CIDR that covers them will not be refused", "error", err)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.localReserved = local
}

// SetCluster stores the ranges read from the API server, and reports whether they changed.
func (b *PodCIDRBoundsTracker) SetCluster(c overlay.ClusterAddresses) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if reflect.DeepEqual(b.cluster, c) {
		return false
	}
	b.cluster = c
	return true
}

// withKnownRanges completes c with the earlier ranges. A denied request must not let a node claim those ranges, or end
// the exemption of the API server's port from node encryption.
func (b *PodCIDRBoundsTracker) withKnownRanges(c overlay.ClusterAddresses) overlay.ClusterAddresses {
	b.mu.Lock()
	known := b.cluster
	b.mu.Unlock()
	if len(c.PodRanges) > 0 {
		known.PodRanges = c.PodRanges
	}
	known.ControlPlaneHost = cmp.Or(c.ControlPlaneHost, known.ControlPlaneHost)
	if len(c.APIServers) > 0 {
		known.APIServers, known.APIServerPorts = c.APIServers, c.APIServerPorts
	}
	services := slices.Concat(known.ServiceCIDRs, c.ServiceCIDRs)
	slices.SortFunc(services, netip.Prefix.Compare)
	known.ServiceCIDRs = slices.Compact(services)
	return known
}

const (
	// clusterRangesInterval is how often the cluster's ranges, which rarely change, are read from the API server.
	clusterRangesInterval = time.Hour
	// A kubelet can register its Node with any pod CIDR, so the reads that Nodes cause are limited: to one per
	// minRereadInterval on a node, and to one per rereadTimePerNode in the cluster.
	minRereadInterval = 2 * time.Second
	rereadTimePerNode = 50 * time.Millisecond
	// refusalRereadFactor multiplies that limit while a pod CIDR stays refused. The agent may not watch kubeadm's
	// ConfigMap, so no event tells that an administrator has corrected the range.
	refusalRereadFactor = 10
	// maxDenials is the number of denied reads in a row, about a minute of them, that make the result final.
	maxDenials = 6
)

// Run reads the cluster's ranges periodically, and when a Node has a pod CIDR outside kubeadm's range, until ctx is
// canceled. When the ranges change, it triggers a new validation of all nodes.
func (b *PodCIDRBoundsTracker) Run(ctx context.Context, nodes NodeWatch, read func(context.Context) (overlay.ClusterAddresses, error)) error {
	if err := nodes.WaitSynced(ctx); err != nil {
		return nil
	}
	responded := sync.OnceFunc(func() { close(b.clusterRead) })
	afterDenial := task.Backoff{Initial: 2 * time.Second, Max: clusterRangesInterval}
	nodesChanged := nodes.Changed()
	var localRead time.Time
	denials := 0
	for {
		known := nodes.List() // before the read, so that the range is not older than these Nodes
		cluster, err := task.Retry(ctx, b.log, "cluster's address ranges", func() (overlay.ClusterAddresses, error) { return read(ctx) })
		if err != nil {
			return task.IgnoreCanceled(ctx, err)
		}
		if time.Since(localRead) >= clusterRangesInterval { // a Node must not cause a dump of the routes
			b.refreshLocalReserved()
			localRead = time.Now()
		}
		pause := clusterRangesInterval
		if cluster.Incomplete { // a starting API server denies requests until it has loaded the roles
			cluster, pause = b.withKnownRanges(cluster), afterDenial.Next()
			denials++
		} else {
			afterDenial.Reset()
			denials = 0
		}
		inUse := dropUnusedPodRange(cluster, b.node, nodes.List())
		changed := b.SetCluster(inUse)
		isFinal := denials == 0 || denials >= maxDenials
		isFirstResult := isFinal && !b.hasRead.Swap(true)
		if changed || isFirstResult {
			nodes.Touch()
		}
		responded()
		limit := max(minRereadInterval, time.Duration(len(known))*rereadTimePerNode)
		outside := b.cidrsOutside(cluster.PodRanges, known)
		if len(outside) > 0 && len(inUse.PodRanges) > 0 {
			pause = min(pause, refusalRereadFactor*limit)
		}
		paused, cancel := context.WithTimeout(ctx, pause)
		awaitChange(paused, nodesChanged, limit, func() bool {
			return len(cluster.PodRanges) > 0 && !slices.Equal(outside, b.cidrsOutside(cluster.PodRanges, nodes.List()))
		})
		cancel()
		if ctx.Err() != nil {
			return nil
		}
	}
}

// awaitChange returns once hasChanged is true after a signal, or ctx ends. It first waits for limit. A burst of
// signals causes few calls of hasChanged.
func awaitChange(ctx context.Context, signal <-chan struct{}, limit time.Duration, hasChanged func() bool) {
	for pause := limit; task.Sleep(ctx, pause); pause = minRereadInterval {
		select {
		case <-ctx.Done():
			return
		case <-signal:
		}
		if hasChanged() {
			return
		}
	}
}

// cidrsOutside returns the sorted pod CIDRs that are outside kubeadm's range, unless podCIDRs replaces that range.
func (b *PodCIDRBoundsTracker) cidrsOutside(podRanges []netip.Prefix, nodes []overlay.Node) (outside []netip.Prefix) {
	if len(b.configuredPodRanges) > 0 {
		return nil
	}
	for _, n := range nodes {
		for _, cidr := range n.RequestedPodCIDRs {
			if !isWithin(cidr, podRanges) {
				outside = append(outside, cidr)
			}
		}
	}
	slices.SortFunc(outside, netip.Prefix.Compare)
	return outside
}

func isWithin(cidr netip.Prefix, ranges []netip.Prefix) bool {
	return slices.ContainsFunc(ranges, func(p netip.Prefix) bool { return p.Bits() <= cidr.Bits() && p.Contains(cidr.Addr()) })
}

// dropUnusedPodRange returns c without kubeadm's pod range if the cluster evidently allocates pod CIDRs from elsewhere:
// most CIDRs lie outside the range, or every node has such a CIDR. All nodes come to the same result, so a node starts
// no pod in a CIDR that its peers refuse.
//
// The exception is a node with a CIDR of an IP family that the range lacks, as during a conversion to dual stack. The
// nodes that refuse such a CIDR have no pods in that family.
func dropUnusedPodRange(c overlay.ClusterAddresses, self string, nodes []overlay.Node) overlay.ClusterAddresses {
	var inside, outside int
	var hasNodeInside, lacksOwnFamily bool
	for _, n := range nodes {
		outsideBefore := outside
		for _, cidr := range n.RequestedPodCIDRs {
			if isWithin(cidr, c.PodRanges) {
				inside++
				continue
			}
			outside++
			hasFamily := slices.ContainsFunc(c.PodRanges, func(p netip.Prefix) bool { return p.Addr().Is4() == cidr.Addr().Is4() })
			lacksOwnFamily = lacksOwnFamily || n.Name == self && !hasFamily
		}
		hasNodeInside = hasNodeInside || len(n.RequestedPodCIDRs) > 0 && outside == outsideBefore
	}
	if outside > inside || outside > 0 && !hasNodeInside || lacksOwnFamily {
		c.PodRanges = nil
	}
	return c
}
