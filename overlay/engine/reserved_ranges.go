package engine

import (
	"context"
	"log/slog"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/task"
)

// Bounds knows which addresses no pod CIDR may take. What it cannot find out binds nobody.
type Bounds struct {
	log        *slog.Logger
	node       string
	configured []netip.Prefix
	reserved   func() ([]overlay.Reserved, error)

	read chan struct{} // closed once the API server has responded

	mu      sync.Mutex
	here    []overlay.Reserved // what this node must reach
	cluster overlay.ClusterAddresses
}

// NewBounds knows what this node must reach outside of the tunnel, as reserved returns it, and the pods' ranges if some are
// configured.
func NewBounds(log *slog.Logger, node string, configured []netip.Prefix, reserved func() ([]overlay.Reserved, error)) *Bounds {
	b := &Bounds{log: log, node: node, configured: configured, reserved: reserved, read: make(chan struct{})}
	b.refresh()
	return b
}

// Get returns the bounds as they are known now.
func (b *Bounds) Get() overlay.Bounds {
	b.mu.Lock()
	defer b.mu.Unlock()
	out := overlay.Bounds{Self: b.node, Within: b.configured, Services: b.cluster.Services, Reserved: slices.Clone(b.here)}
	if len(out.Within) == 0 {
		out.Within = b.cluster.Pods
	}
	for _, addr := range b.cluster.Servers {
		out.Reserved = append(out.Reserved, overlay.Reserve(addr, overlay.APIServer))
	}
	return out
}

// Servers returns the addresses of the API server, as it says them.
func (b *Bounds) Servers() []netip.Addr {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.cluster.Servers
}

// ServerPorts returns the ports of the API server.
func (b *Bounds) ServerPorts() []uint16 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.cluster.ServerPorts
}

// Wait returns once Run has read the cluster's addresses, or ctx has ended.
func (b *Bounds) Wait(ctx context.Context) {
	select {
	case <-b.read:
	case <-ctx.Done():
	}
}

func (b *Bounds) refresh() {
	here, err := b.reserved()
	if err != nil {
		b.log.Warn("failed to read the node's gateways or DNS servers; a pod CIDR that covers them will not be refused", "error", err)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.here = here
}

// SetCluster takes what the API server says, and reports whether it says something new.
func (b *Bounds) SetCluster(c overlay.ClusterAddresses) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if reflect.DeepEqual(b.cluster, c) {
		return false
	}
	b.cluster = c
	return true
}

// refreshEvery is how often the API server is asked for the cluster's ranges, which seldom change.
const refreshEvery = time.Hour

// Run asks the API server for the cluster's ranges, and has nodes granted again if they are others, until ctx ends.
func (b *Bounds) Run(ctx context.Context, nodes NodeWatch, read func(context.Context) (overlay.ClusterAddresses, error)) error {
	if err := nodes.WaitSynced(ctx); err != nil {
		return nil
	}
	responded := sync.OnceFunc(func() { close(b.read) })
	for {
		cluster, err := task.Retry(ctx, b.log, "cluster's address ranges", func() (overlay.ClusterAddresses, error) { return read(ctx) })
		if err != nil {
			return task.IgnoreCanceled(ctx, err)
		}
		b.refresh()
		if b.SetCluster(plausible(cluster, b.node, nodes.List())) {
			nodes.Touch()
		}
		responded()
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(refreshEvery):
		}
	}
}

// plausible leaves out kubeadm's range of pods where this node's own CIDR, or that of most nodes, is not in it: then it is
// not what CIDRs are allocated from, and must refuse nobody.
func plausible(c overlay.ClusterAddresses, self string, nodes []overlay.Node) overlay.ClusterAddresses {
	inside, outside := 0, 0
	for _, n := range nodes {
		for _, cidr := range n.Requested {
			in := slices.ContainsFunc(c.Pods, func(p netip.Prefix) bool { return p.Bits() <= cidr.Bits() && p.Contains(cidr.Addr()) })
			switch {
			case in:
				inside++
			case n.Name == self:
				c.Pods = nil
				return c
			default:
				outside++
			}
		}
	}
	if outside > inside {
		c.Pods = nil
	}
	return c
}
