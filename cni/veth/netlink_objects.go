package veth

import (
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
	"go4.org/netipx"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/cni"
)

const errNoDevice = unix.ENODEV

func familyOf(addr netip.Addr) int {
	if addr.Is4() {
		return unix.AF_INET
	}
	return unix.AF_INET6
}

func permanentNeighbor(link netlink.Link, addr netip.Addr, mac cni.MAC) *netlink.Neigh {
	return &netlink.Neigh{
		LinkIndex:    link.Attrs().Index,
		Family:       familyOf(addr),
		State:        netlink.NUD_PERMANENT,
		IP:           addr.AsSlice(),
		HardwareAddr: net.HardwareAddr(mac[:]),
	}
}

func hostRoute(link netlink.Link, addr netip.Addr) *netlink.Route {
	return &netlink.Route{
		LinkIndex: link.Attrs().Index,
		Family:    familyOf(addr),
		Scope:     netlink.SCOPE_LINK,
		Dst:       netipx.PrefixIPNet(cni.SingleIPPrefix(addr)),
	}
}

// podAddress returns the netlink address for a pod IP. It disables duplicate address detection, because the link has no
// other host and the IP must be usable immediately.
func podAddress(addr netip.Addr) *netlink.Addr {
	flags := 0
	if addr.Is6() {
		flags = unix.IFA_F_NODAD
	}
	return &netlink.Addr{IPNet: netipx.PrefixIPNet(cni.SingleIPPrefix(addr)), Flags: flags, Scope: int(netlink.SCOPE_UNIVERSE)}
}

// podRoutes returns the link-scope route to the pod's gateway and the default route, in the order in which they must be
// added.
func podRoutes(link netlink.Link, addr netip.Addr) []*netlink.Route {
	gw := cni.Gateway(addr)
	onLink := &netlink.Route{
		LinkIndex: link.Attrs().Index,
		Family:    familyOf(addr),
		Scope:     netlink.SCOPE_LINK,
		Dst:       netipx.PrefixIPNet(cni.SingleIPPrefix(gw)),
	}
	defaultRoute := &netlink.Route{
		LinkIndex: link.Attrs().Index,
		Family:    familyOf(addr),
		Dst:       &net.IPNet{IP: make(net.IP, addr.BitLen()/8), Mask: net.CIDRMask(0, addr.BitLen())},
		Gw:        gw.AsSlice(),
		Flags:     int(netlink.FLAG_ONLINK),
	}
	return []*netlink.Route{onLink, defaultRoute}
}
