package bootrules

import (
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"go4.org/netipx"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/nldump"
)

// routeHistory has the routes that may lead to a router although nftables takes them for an attached Ethernet network
// (rt_nexthop in include/net/route.h). A route counts until the agent exits, because a routing daemon may withdraw its
// routes just before a reboot.
type routeHistory struct {
	// hasHiddenGateway is set by an IPv4 route with an IPv6 next hop, as with unnumbered BGP, and by unreadable routes.
	hasHiddenGateway bool
	// onLink has the destinations of the Ethernet routes without a gateway. A router answers for them with proxy ARP.
	onLink []netip.Prefix
}

// hidesGatewayOf reports whether packets for pods may reach a router that nftables cannot see. A route that is wider
// than a pod CIDR is not meant for that CIDR.
func (h *routeHistory) hidesGatewayOf(podCIDRs []netip.Prefix) bool {
	if h == nil {
		return false
	}
	return h.hasHiddenGateway || slices.ContainsFunc(h.onLink, func(route netip.Prefix) bool { return isWiderThanAny(route, podCIDRs) })
}

// isWiderThanAny reports whether a route's destination contains one of the pod CIDRs, and more.
func isWiderThanAny(route netip.Prefix, podCIDRs []netip.Prefix) bool {
	return slices.ContainsFunc(podCIDRs, func(cidr netip.Prefix) bool { return route.Bits() < cidr.Bits() && route.Contains(cidr.Addr()) })
}

// InspectRoutes must be called at the start, and when routes are added. Only one goroutine may call it.
func (k *Keeper) InspectRoutes() {
	var h routeHistory
	if before := k.routes.Load(); before != nil {
		h = routeHistory{before.hasHiddenGateway, slices.Clone(before.onLink)}
	}
	if h.hasHiddenGateway {
		return
	}
	routes, err := nldump.RoutesOfAllTables(netlink.FAMILY_ALL)
	h.hasHiddenGateway = err != nil
	for _, r := range routes {
		h.add(r)
	}
	k.routes.Store(&h)
	k.Changed.Notify()
}

func (h *routeHistory) add(r netlink.Route) {
	if r.Type != unix.RTN_UNICAST || r.Dst == nil {
		return
	}
	destination, _ := netipx.FromStdIPNet(r.Dst)
	hops := r.MultiPath
	if len(hops) == 0 {
		hops = []*netlink.NexthopInfo{{LinkIndex: r.LinkIndex, Gw: r.Gw, Via: r.Via}}
	}
	isNewNetwork := !destination.IsSingleIP() && !slices.Contains(h.onLink, destination)
	for _, hop := range hops {
		if hop.Via != nil {
			h.hasHiddenGateway = true
		} else if isNewNetwork && hop.Gw == nil && mayBeEthernet(hop.LinkIndex) {
			h.onLink = append(h.onLink, destination)
		}
	}
}

func mayBeEthernet(index int) bool {
	link, err := netlink.LinkByIndex(index)
	return err != nil || link.Attrs().EncapType == "ether"
}
