package netwalk

import (
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nldump"
)

// SourceOf returns the source IP that the kernel chooses for a local socket's connection, or the zero value.
func SourceOf(protocol uint8, sourcePort uint16, to netip.AddrPort) netip.Addr {
	r, _ := outgoingRoute(protocol, sourcePort, to, 0)
	return r.source
}

// MasqueradedSourceOf is like SourceOf for a masqueraded connection. In IPv4, that ignores the route's preferred source
// (inet_select_addr in net/ipv4/devinet.c).
func MasqueradedSourceOf(protocol uint8, sourcePort uint16, to netip.AddrPort) netip.Addr {
	r, err := outgoingRoute(protocol, sourcePort, to, 0)
	if err != nil || to.Addr().Is6() {
		return r.source
	}
	out, err := netlink.LinkByName(r.link.name)
	if err != nil {
		return r.source
	}
	all, _ := nldump.Addresses(out, netlink.FAMILY_V4)
	all = slices.DeleteFunc(all, func(a netlink.Addr) bool {
		return a.Flags&unix.IFA_F_SECONDARY != 0 || a.Scope != unix.RT_SCOPE_UNIVERSE
	})
	if len(all) == 0 {
		return r.source
	}
	nextHop := net.IP(to.Addr().AsSlice())
	if routes := routesFrom(netip.Addr{}, to.Addr()); len(routes) > 0 && routes[0].Gw != nil {
		nextHop = routes[0].Gw
	}
	chosen, _ := netip.AddrFromSlice(all[max(0, slices.IndexFunc(all, func(a netlink.Addr) bool { return a.Contains(nextHop) }))].IP)
	return chosen.Unmap()
}
