package bootrules

import (
	"net/netip"
	"slices"
	"sync/atomic"

	"github.com/vishvananda/netlink"
	"go4.org/netipx"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/linkwatch"
	"github.com/kithnet/kith/internal/linux/nldump"
)

// routeHistory has the routes that may lead to a router although nftables takes them for an attached Ethernet network
// (rt_nexthop in include/net/route.h). A route counts until the agent exits, because a routing daemon may withdraw its
// routes just before a reboot.
type routeHistory struct {
	// isCurrent is false while the routes must be read again.
	isCurrent atomic.Bool
	// podCIDRs are those of the last call of hidesGatewayOf.
	podCIDRs atomic.Pointer[[]netip.Prefix]

	// size is the size of pod CIDRs for which the routes were read.
	size podCIDRSize
	// hasHiddenGateway is set by an IPv4 route with an IPv6 next hop, as with unnumbered BGP, and by unreadable routes.
	hasHiddenGateway bool
	// onLink has the destinations of the Ethernet routes without a gateway. A router answers for them with proxy ARP.
	onLink []netip.Prefix
}

// podCIDRSize has the longest prefix length among the pod CIDRs of each family.
type podCIDRSize struct{ ipv4, ipv6 int }

func sizeOf(podCIDRs []netip.Prefix) (s podCIDRSize) {
	for _, cidr := range podCIDRs {
		if cidr.Addr().Is4() {
			s.ipv4 = max(s.ipv4, cidr.Bits())
		} else {
			s.ipv6 = max(s.ipv6, cidr.Bits())
		}
	}
	return s
}

// fitsIn reports whether a route's destination is wider than a pod CIDR. No other route can matter for a later node.
func (s podCIDRSize) fitsIn(route netip.Prefix) bool {
	if route.Addr().Is4() {
		return route.Bits() < s.ipv4
	}
	return route.Bits() < s.ipv6 && !route.Addr().IsLinkLocalUnicast() && !route.Addr().IsMulticast()
}

// hidesGatewayOf reports whether packets for pods may reach a router that nftables cannot see. A route that is wider
// than a pod CIDR is not meant for that CIDR. Only one goroutine may call it.
func (h *routeHistory) hidesGatewayOf(podCIDRs []netip.Prefix) bool {
	h.podCIDRs.Store(&podCIDRs)
	size, wasCurrent := sizeOf(podCIDRs), h.isCurrent.Swap(true)
	if isStale := !wasCurrent || size != h.size; isStale && !h.hasHiddenGateway && len(podCIDRs) > 0 {
		h.size = size
		h.read()
	}
	return h.hasHiddenGateway || slices.ContainsFunc(h.onLink, func(route netip.Prefix) bool { return isWiderThanAny(route, podCIDRs) })
}

// isWiderThanAny reports whether a route's destination contains one of the pod CIDRs, and more.
func isWiderThanAny(route netip.Prefix, podCIDRs []netip.Prefix) bool {
	return slices.ContainsFunc(podCIDRs, func(cidr netip.Prefix) bool { return route.Bits() < cidr.Bits() && route.Contains(cidr.Addr()) })
}

// read filters the routes as they arrive, because a node may have a million.
func (h *routeHistory) read() {
	isEthernet := map[int]bool{}
	_, err := nldump.Retry(func() (struct{}, error) {
		anyTable := &netlink.Route{}
		return struct{}{}, netlink.RouteListFilteredIter(netlink.FAMILY_ALL, anyTable, netlink.RT_FILTER_TABLE, func(r netlink.Route) bool {
			h.add(r, isEthernet)
			return true
		})
	})
	h.hasHiddenGateway = h.hasHiddenGateway || err != nil
	slices.SortFunc(h.onLink, netip.Prefix.Compare)
	h.onLink = slices.Compact(h.onLink)
}

func (h *routeHistory) add(r netlink.Route, isEthernet map[int]bool) {
	if r.Type != unix.RTN_UNICAST || r.Dst == nil {
		return
	}
	destination, _ := netipx.FromStdIPNet(r.Dst)
	if !h.size.fitsIn(destination) {
		return
	}
	hops := r.MultiPath
	if len(hops) == 0 {
		hops = []*netlink.NexthopInfo{{LinkIndex: r.LinkIndex, Gw: r.Gw, Via: r.Via}}
	}
	for _, hop := range hops {
		if hop.Via != nil {
			h.hasHiddenGateway = true
		} else if hop.Gw == nil && mayBeEthernet(hop.LinkIndex, isEthernet) {
			h.onLink = append(h.onLink, destination)
		}
	}
}

func mayBeEthernet(index int, cache map[int]bool) bool {
	if _, known := cache[index]; !known {
		link, err := netlink.LinkByIndex(index)
		cache[index] = err != nil || link.Attrs().EncapType == "ether"
	}
	return cache[index]
}

// IsRelevantRoute reports whether a notification adds a route that can change the saved rules. The routes of a new node
// or pod, and those that a routing daemon learns for other networks, cause no dump.
func (r *Reconciler) IsRelevantRoute(m linkwatch.Message) bool {
	destination, isUnicast := m.Destination()
	if !isUnicast || m.Header.Type != unix.RTM_NEWROUTE || m.IsOwnRoute() || m.Attribute(unix.RTA_GATEWAY) != nil {
		return false
	}
	podCIDRs := r.routes.podCIDRs.Load()
	switch {
	case podCIDRs == nil:
		return false // the first dump is still to come
	case m.Attribute(unix.RTA_MULTIPATH) != nil:
		return isWiderThanAny(destination, *podCIDRs)
	}
	return sizeOf(*podCIDRs).fitsIn(destination)
}

// RoutesChanged makes the Reconciler read the routes again.
func (r *Reconciler) RoutesChanged() {
	r.routes.isCurrent.Store(false)
	r.Changed.Notify()
}
