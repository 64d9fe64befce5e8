package podrange

import (
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"github.com/vishvananda/netlink"
	"go4.org/netipx"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/config"
	"github.com/kithnet/kith/internal/linkwatch"
	"github.com/kithnet/kith/internal/nldump"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/task"
)

// Tracker computes the guarded prefixes, and caches the routes that they depend on. The zero value is ready to use.
type Tracker struct {
	// Changed is notified when the routes may have changed the result of Guarded.
	Changed task.Signal

	mu        sync.Mutex
	ranges    []netip.Prefix
	podCIDRs  []netip.Prefix
	routed    []netip.Prefix // the destinations of the specific routes
	isCurrent bool           // routed matches the kernel's routes and ranges
}

// Guarded returns the parts of the cluster's pod ranges that only pods can have. If the routes are unreadable, it
// uses the previous ones, and also returns the error.
func (t *Tracker) Guarded(cfg *config.Config, bounds overlay.Bounds, nodes []overlay.Node) (guarded []netip.Prefix, err error) {
	ranges := rangesWithoutHosts(cfg, bounds, nodes)
	t.mu.Lock()
	defer t.mu.Unlock()
	if !slices.Equal(ranges, t.ranges) {
		t.ranges, t.isCurrent = ranges, false
	}
	if len(ranges) == 0 {
		return nil, nil
	}
	var podCIDRs []netip.Prefix
	for _, n := range nodes {
		podCIDRs = append(podCIDRs, n.PodCIDRs...)
	}
	if len(podCIDRs) < len(t.podCIDRs) { // a route in a deleted Node's pod CIDR is specific now
		t.isCurrent = false
	}
	t.podCIDRs = podCIDRs
	if !t.isCurrent {
		err = t.readRoutes()
	}
	return withoutNetworks(ranges, slices.Concat(t.routed, cfg.NonMasqueradeCIDRs, nodeIPsIn(ranges, nodes))), err
}

func (t *Tracker) readRoutes() error {
	routes, err := nldump.RoutesOfAllTables(netlink.FAMILY_ALL)
	if err != nil {
		return fmt.Errorf("list routes: %w", err)
	}
	t.routed, t.isCurrent = nil, true
	for _, r := range routes {
		// Kith's routes to an egress gateway cover everything around the known pod CIDRs.
		if r.Type != unix.RTN_UNICAST || r.Dst == nil || r.Protocol == linkwatch.OwnProtocol {
			continue
		}
		if destination, ok := netipx.FromStdIPNet(r.Dst); ok && t.isSpecific(destination) {
			t.routed = append(t.routed, destination)
		}
	}
	return nil
}

func (t *Tracker) isSpecific(destination netip.Prefix) bool {
	containsIt := func(cidr netip.Prefix) bool {
		return cidr.Bits() <= destination.Bits() && cidr.Contains(destination.Addr())
	}
	return isNarrowerPart(destination, t.ranges) && !slices.ContainsFunc(t.podCIDRs, containsIt)
}

// Concerns reports whether the notification of a route may change the result of Guarded.
func (t *Tracker) Concerns(route linkwatch.Message) bool {
	if route.IsOwnRoute() {
		return false
	}
	destination, isUnicast := route.Destination()
	t.mu.Lock()
	defer t.mu.Unlock()
	mayAddRoute := isUnicast && t.isSpecific(destination)
	return mayAddRoute || slices.Contains(t.routed, destination)
}

// HasSpecificRoutes reports whether a route exempts a network from the guard.
func (t *Tracker) HasSpecificRoutes() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.routed) > 0
}

// RoutesChanged makes the next call of Guarded read the routes again.
func (t *Tracker) RoutesChanged() {
	t.mu.Lock()
	t.isCurrent = false
	t.mu.Unlock()
	t.Changed.Notify()
}
