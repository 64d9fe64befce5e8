package wireguard

import (
	"net"
	"net/netip"

	"go4.org/netipx"
)

func toPrefix(n net.IPNet) netip.Prefix {
	addr, _ := netip.AddrFromSlice(n.IP)
	ones, _ := n.Mask.Size()
	return netip.PrefixFrom(addr.Unmap(), ones)
}

func toPrefixes(nets []net.IPNet) []netip.Prefix {
	out := make([]netip.Prefix, 0, len(nets))
	for _, n := range nets {
		out = append(out, toPrefix(n))
	}
	return out
}

func toIPNets(all []netip.Prefix) []net.IPNet {
	out := make([]net.IPNet, 0, len(all))
	for _, p := range all {
		out = append(out, *netipx.PrefixIPNet(p))
	}
	return out
}

func hostIPNet(a netip.Addr) *net.IPNet { return netipx.PrefixIPNet(netip.PrefixFrom(a, a.BitLen())) }

func toAddrPort(u *net.UDPAddr) netip.AddrPort {
	ap := u.AddrPort()
	return netip.AddrPortFrom(ap.Addr().Unmap(), ap.Port())
}
