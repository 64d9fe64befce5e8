package firewallcheck

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nldump"
	"github.com/kithnet/kith/internal/linux/sockdiag"
)

// host is what the node's network namespace adds to a Cluster.
type host struct {
	addresses   []netlink.Addr
	linkIndexOf map[netip.Addr]int
	listeners   []listener
}

type listener struct {
	protocol uint8
	netip.AddrPort
}

// maxListeners limits the sockets that are checked per protocol and IP family.
const maxListeners = 256

func readHost() (host, error) {
	addresses, err := nldump.Addresses(nil, netlink.FAMILY_ALL)
	if err != nil {
		return host{}, fmt.Errorf("list the node's addresses: %w", err)
	}
	h := host{addresses: addresses, linkIndexOf: map[netip.Addr]int{}}
	for _, a := range addresses {
		ip, _ := netip.AddrFromSlice(a.IP)
		h.linkIndexOf[ip.Unmap()] = a.LinkIndex
	}
	for _, protocol := range []uint8{unix.IPPROTO_TCP, unix.IPPROTO_UDP} {
		for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
			// A kernel may lack IPv6 or sock_diag. The checks that need no sockets must still run.
			sockets, _ := sockdiag.List(sockdiag.Query{Family: family, Protocol: protocol, States: sockdiag.Listening(protocol), Limit: maxListeners})
			for _, s := range sockets {
				if l := (listener{protocol, s.Local}); s.Interface == 0 && !l.servesOnlyItsLink() {
					h.listeners = append(h.listeners, l)
				}
			}
		}
	}
	slices.SortFunc(h.listeners, func(a, b listener) int {
		return cmp.Or(cmp.Compare(a.protocol, b.protocol), cmp.Compare(a.Port(), b.Port()))
	})
	return h, nil
}

// servesOnlyItsLink recognizes DHCP, mDNS and LLMNR, which a firewall rightly allows on one interface only.
func (l listener) servesOnlyItsLink() bool {
	return slices.Contains([]uint16{67, 68, 546, 547, 5353, 5355}, l.Port())
}

// accepts reports whether the socket receives connections to ip. It assumes that an IPv6 wildcard includes IPv4.
func (l listener) accepts(ip netip.Addr) bool {
	return l.Addr() == ip || l.Addr().IsUnspecified() && (l.Addr().Is6() || ip.Is4())
}

// isOnLink reports whether ip is in the subnet of an interface, as a floating IP that moves by ARP or NDP is.
// An address that equals ip does not count, because kube-ipvs0 has every Service's IP.
func (h host) isOnLink(ip netip.Addr) bool {
	return slices.ContainsFunc(h.addresses, func(a netlink.Addr) bool { return a.Contains(ip.AsSlice()) && !a.IP.Equal(ip.AsSlice()) })
}

// interfaceOf returns the name of the interface that has ip, or "" if there is none.
func (h host) interfaceOf(ip netip.Addr) string {
	if link, err := netlink.LinkByIndex(h.linkIndexOf[ip]); err == nil {
		return link.Attrs().Name
	}
	return ""
}

// lowestAddress returns the lowest address of the named interface that satisfies wanted, if there is one.
func (h host) lowestAddress(name string, wanted func(netip.Addr) bool) (lowest netip.Addr) {
	link, err := netlink.LinkByName(name)
	for ip, index := range h.linkIndexOf {
		if err == nil && index == link.Attrs().Index && wanted(ip) && (!lowest.IsValid() || ip.Less(lowest)) {
			lowest = ip
		}
	}
	return lowest
}
