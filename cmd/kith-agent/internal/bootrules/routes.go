package bootrules

import (
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/nldump"
)

// InspectRoutes must be called at the start, and when routes are added. A hidden gateway counts until the agent exits,
// because a routing daemon may withdraw its routes just before a reboot.
func (k *Keeper) InspectRoutes() {
	if !k.hiddenGateway.Load() && HasHiddenGateway() {
		k.hiddenGateway.Store(true)
		k.Changed.Notify()
	}
}

// HasHiddenGateway reports whether a route leads to a router although nftables takes it for an attached Ethernet
// network (rt_nexthop in include/net/route.h). That is an IPv4 route with an IPv6 next hop, as with unnumbered BGP, or
// a default route without a gateway, as with proxy ARP. It also returns true if the routes are unreadable.
func HasHiddenGateway() bool {
	routes, err := nldump.RoutesOfAllTables(netlink.FAMILY_ALL)
	return err != nil || slices.ContainsFunc(routes, hidesGateway)
}

func hidesGateway(r netlink.Route) bool {
	var bits int
	if r.Dst != nil {
		bits, _ = r.Dst.Mask.Size()
	}
	isDefault := r.Type == unix.RTN_UNICAST && bits <= 1 // a VPN may split the default route into halves
	hops := r.MultiPath
	if len(hops) == 0 {
		hops = []*netlink.NexthopInfo{{LinkIndex: r.LinkIndex, Gw: r.Gw, Via: r.Via}}
	}
	return slices.ContainsFunc(hops, func(hop *netlink.NexthopInfo) bool {
		return hop.Via != nil || isDefault && hop.Gw == nil && mayBeEthernet(hop.LinkIndex)
	})
}

func mayBeEthernet(index int) bool {
	link, err := netlink.LinkByIndex(index)
	return err != nil || link.Attrs().EncapType == "ether"
}
