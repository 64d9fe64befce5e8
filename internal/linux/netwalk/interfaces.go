package netwalk

import (
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"

	"github.com/kithnet/kith/internal/linux/nldump"
)

// HasAddress reports whether any interface has an IP.
func HasAddress(ip netip.Addr) bool {
	addresses, _ := nldump.Addresses(nil, netlink.FAMILY_ALL)
	return slices.ContainsFunc(addresses, func(a netlink.Addr) bool { return a.IP.Equal(ip.AsSlice()) })
}

// InterfaceOf returns the name of the interface that has an IP. It returns "" for loopback, dummy, macvlan and
// ipvlan interfaces, because they only hold IPs, and the packets leave through another interface.
func InterfaceOf(ip netip.Addr) string {
	addresses, _ := nldump.Addresses(nil, netlink.FAMILY_ALL)
	for _, a := range addresses {
		if !a.IP.Equal(ip.AsSlice()) {
			continue
		}
		link, err := netlink.LinkByIndex(a.LinkIndex)
		if err == nil && link.Attrs().Flags&net.FlagLoopback == 0 && !slices.Contains([]string{"dummy", "macvlan", "ipvlan"}, link.Type()) {
			return link.Attrs().Name
		}
	}
	return ""
}
