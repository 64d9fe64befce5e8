package podrange

import (
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"github.com/vishvananda/netlink"
	"go4.org/netipx"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/linkwatch"
	"github.com/kithnet/kith/internal/linux/nldump"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay"
)

// Tracker computes the GuardedAddresses, and caches the routes that it depends on. The zero value is ready to use.
type Tracker struct {
	// Changed is notified when the result of GuardedAddresses may have changed for a reason other than the Nodes.
	Changed task.Signal

	mu sync.Mutex
	// newest is the Node that got the latest pod CIDRs. The allocator continues after them even if the Node is deleted.
	newest        overlay.Node
	watchedRanges []netip.Prefix // contain everything that may be guarded, and rarely change
	podCIDRs      []netip.Prefix
	routes        overlappingRoutes
	isCurrent     bool // routes matches the kernel's routes and watchedRanges
}

// overlappingRoutes describes the routes of other software that overlap Tracker.watchedRanges.
type overlappingRoutes struct {
	destinations map[netip.Prefix]bool // of the routes outside the Nodes' pod CIDRs
	links        map[int]bool          // the interfaces of those routes, by index
	// podCIDRs contain further routes, which start to count when the Node is deleted.
	podCIDRs map[netip.Prefix]bool
}

// GuardedAddresses returns the addresses to guard. If the routes are unreadable, it uses the previous ones, and also
// returns the error.
func (t *Tracker) GuardedAddresses(c Cluster) (g GuardedAddresses, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.setNodes(c.Nodes)
	known := c.knownRanges()
	ranges := c.podOnlyRanges(known)
	watched := slices.Clone(ranges)
	var next, refused []netip.Prefix
	for _, own := range c.ownCIDRs() {
		a := newAllocator(own, known, t.withNewest(c.Nodes))
		a.hasOnlyPods = c.hasOnlyPods
		blocks := a.nextBlocks()
		refusedBlocks := c.refusedBlocks(own.Bits(), blocks)
		outsideRanges := without(blocks.Prefixes(), ranges)
		for _, p := range slices.Concat(outsideRanges, refusedBlocks) {
			watched = append(watched, p, a.groupOf(p.Addr()))
		}
		next, refused = append(next, outsideRanges...), append(refused, refusedBlocks...)
	}
	if watched = without(watched, nil); !slices.Equal(watched, t.watchedRanges) {
		t.watchedRanges, t.isCurrent = watched, false
	}
	if !t.isCurrent {
		err = t.readRoutes()
	}
	exempt := append(c.knownHosts(), t.specificNetworks(c, ranges)...)
	g.Ranges = without(slices.Concat(ranges, refused), exempt)
	g.NextPodCIDRs = without(next, slices.Concat(exempt, refused, t.podCIDRs))
	return g, err
}

func (t *Tracker) setNodes(nodes []overlay.Node) {
	t.podCIDRs = nil
	for _, n := range nodes {
		t.podCIDRs = append(t.podCIDRs, n.PodCIDRs...)
		if len(n.PodCIDRs) > 0 && !n.Created.Before(t.newest.Created) {
			t.newest = n
		}
	}
	for cidr := range t.routes.podCIDRs {
		if !slices.Contains(t.podCIDRs, cidr) {
			t.isCurrent = false
		}
	}
}

// withNewest returns the nodes, and the newest Node if it has been deleted. It omits a Node whose pod CIDRs have been
// refused since.
func (t *Tracker) withNewest(nodes []overlay.Node) []overlay.Node {
	if slices.ContainsFunc(nodes, func(n overlay.Node) bool { return n.Name == t.newest.Name && n.UID == t.newest.UID }) {
		return nodes
	}
	return append(slices.Clip(nodes), t.newest)
}

// specificNetworks returns the routed and the declared networks, except those that may stand for the pod range itself.
func (t *Tracker) specificNetworks(c Cluster, ranges []netip.Prefix) []netip.Prefix {
	networks, own := slices.Clone(c.Config.NonMasqueradeCIDRs), c.ownCIDRs()
	for destination := range t.routes.destinations {
		networks = append(networks, destination)
	}
	return slices.DeleteFunc(networks, func(network netip.Prefix) bool {
		coversPods := slices.ContainsFunc(ranges, network.Overlaps) || slices.ContainsFunc(own, network.Overlaps)
		return coversPods && !isStrictSubnet(network, ranges)
	})
}

// readRoutes filters the routes while it reads them, because a node that speaks BGP may have a million.
func (t *Tracker) readRoutes() error {
	if len(t.watchedRanges) == 0 {
		t.routes, t.isCurrent = overlappingRoutes{}, true
		return nil
	}
	routes, err := nldump.Retry(func() (overlappingRoutes, error) {
		found := overlappingRoutes{destinations: map[netip.Prefix]bool{}, links: map[int]bool{}, podCIDRs: map[netip.Prefix]bool{}}
		anyTable := &netlink.Route{Table: unix.RT_TABLE_UNSPEC}
		err := netlink.RouteListFilteredIter(netlink.FAMILY_ALL, anyTable, netlink.RT_FILTER_TABLE, func(r netlink.Route) bool {
			t.addRoute(found, r)
			return true
		})
		return found, err
	})
	if err != nil {
		return fmt.Errorf("list routes: %w", err)
	}
	t.routes, t.isCurrent = routes, true
	return nil
}

func (t *Tracker) addRoute(to overlappingRoutes, r netlink.Route) {
	// Kith's routes to an egress gateway cover everything around the known pod CIDRs.
	if r.Type != unix.RTN_UNICAST || r.Dst == nil || r.Protocol == linkwatch.OwnProtocol {
		return
	}
	destination, ok := netipx.FromStdIPNet(r.Dst)
	if !ok || !t.overlapsWatchedRanges(destination) {
		return
	}
	if cidr, found := t.podCIDRContaining(destination); found {
		to.podCIDRs[cidr] = true
		return
	}
	to.destinations[destination], to.links[r.LinkIndex] = true, true
	for _, hop := range r.MultiPath {
		to.links[hop.LinkIndex] = true
	}
}

func (t *Tracker) overlapsWatchedRanges(destination netip.Prefix) bool {
	return destination.Bits() > 0 && slices.ContainsFunc(t.watchedRanges, destination.Overlaps)
}

func (t *Tracker) podCIDRContaining(destination netip.Prefix) (netip.Prefix, bool) {
	for _, cidr := range t.podCIDRs {
		if cidr.Bits() <= destination.Bits() && cidr.Contains(destination.Addr()) {
			return cidr, true
		}
	}
	return netip.Prefix{}, false
}

// IsRelevant reports whether the notification of a route, an interface or an address may change the result of
// GuardedAddresses.
func (t *Tracker) IsRelevant(m linkwatch.Message) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if m.Header.Type != unix.RTM_NEWROUTE && m.Header.Type != unix.RTM_DELROUTE {
		// The kernel does not report the IPv4 routes that it deletes with an interface or its address.
		return t.routes.links[m.Index()]
	}
	destination, isUnicast := m.Destination()
	if m.IsOwnRoute() || !t.overlapsWatchedRanges(destination) {
		return false
	}
	if cidr, found := t.podCIDRContaining(destination); found {
		if t.routes.podCIDRs != nil { // otherwise the first dump is still due
			t.routes.podCIDRs[cidr] = true
		}
		return false
	}
	return isUnicast || t.routes.destinations[destination]
}

// RoutesChanged makes the next call of GuardedAddresses read the routes again.
func (t *Tracker) RoutesChanged() {
	t.mu.Lock()
	t.isCurrent = false
	t.mu.Unlock()
	t.Changed.Notify()
}
