package wireguard

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/nldump"
	"github.com/kithnet/kith/overlay"
)

// UnderlayMTU returns the MTU of the interface that has addr.
func UnderlayMTU(addr netip.Addr) (int, error) {
	addresses, err := nldump.Addresses(nil, netlink.FAMILY_ALL)
	if err != nil {
		return 0, fmt.Errorf("find the interface of %s: %w", addr, err)
	}
	for _, a := range addresses {
		if toPrefix(*a.IPNet).Addr() != addr.Unmap() {
			continue
		}
		link, err := netlink.LinkByIndex(a.LinkIndex)
		if err != nil {
			return 0, fmt.Errorf("find the interface of %s: %w", addr, err)
		}
		return link.Attrs().MTU, nil
	}
	return 0, fmt.Errorf("find the interface of %s: the address is not assigned", addr)
}

// minTrustedPathMTU is the IPv6 minimum link MTU. A cached path MTU below it is never used as a limit.
const minTrustedPathMTU = 1280

// Carrier returns a function that looks up two underlay MTUs for an endpoint. limit is the MTU of this node's routes
// and links. cachedMTU is the kernel's cached path MTU, which any host can lower with an ICMP error. If cachedMTU is at
// least the argument sufficient, it is returned for both, without a route lookup. The function caches link MTUs, so use
// it for only one pass over the endpoints.
//
// In kernel mode, a cachedMTU of 1280 or more also lowers limit. Kernel WireGuard always fragments according to the
// cached path MTU, and smaller unfragmented packets cost less than fragments.
func (d *Device) Carrier(sufficient int) func(endpoint netip.AddrPort) (limit, cachedMTU int, err error) {
	linkCache := map[int]*net.Interface{}
	return func(endpoint netip.AddrPort) (limit, cachedMTU int, err error) {
		if cachedMTU, err = pathMTU(endpoint); err != nil || cachedMTU >= sufficient {
			return cachedMTU, cachedMTU, err
		}
		if limit, err = routeMTU(endpoint, linkCache); err != nil {
			return 0, 0, err
		}
		if d.mode == Kernel && cachedMTU >= minTrustedPathMTU {
			limit = min(limit, cachedMTU)
		}
		return limit, cachedMTU, nil
	}
}

// routeMTU returns the lowest MTU of the local route and links toward endpoint. ICMP errors do not affect it.
func routeMTU(endpoint netip.AddrPort, linkCache map[int]*net.Interface) (int, error) {
	addr := endpoint.Addr().Unmap()
	routes, err := netlink.RouteGetWithOptions(addr.AsSlice(), &netlink.RouteGetOptions{FIBMatch: true, Mark: overlay.UnderlayMark})
	if err != nil {
		return 0, fmt.Errorf("find route to %s: %w", endpoint, err)
	}
	mtu := 0
	for _, r := range routes {
		sizes := []int{r.MTU, linkMTU(r.LinkIndex, addr, linkCache)}
		for _, hop := range r.MultiPath {
			sizes = append(sizes, linkMTU(hop.LinkIndex, addr, linkCache))
		}
		for _, n := range sizes {
			if n > 0 && (mtu == 0 || n < mtu) {
				mtu = n
			}
		}
	}
	if mtu == 0 {
		return 0, fmt.Errorf("find route to %s: it has no output interface", endpoint)
	}
	return mtu, nil
}

// linkMTU returns a link's MTU for addr's IP family, or 0 if the link does not exist. Router advertisements may have
// lowered the IPv6 MTU.
func linkMTU(index int, addr netip.Addr, linkCache map[int]*net.Interface) int {
	link := linkCache[index]
	if link == nil {
		var err error
		if link, err = net.InterfaceByIndex(index); err != nil {
			return 0
		}
		linkCache[index] = link
	}
	if !addr.Is6() {
		return link.MTU
	}
	text, err := os.ReadFile(filepath.Join("/proc/sys/net/ipv6/conf", link.Name, "mtu"))
	if err != nil {
		return link.MTU
	}
	advertised, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		return link.MTU
	}
	return min(link.MTU, advertised)
}

// pathMTU returns the kernel's path MTU for endpoint: the route's MTU, or a lower one that any host has reported by
// ICMP in the last ten minutes.
//
// It uses system calls instead of package net, which would also register a socket with the poller for
// every peer in every pass.
func pathMTU(endpoint netip.AddrPort) (int, error) {
	ip, port := endpoint.Addr().Unmap(), int(endpoint.Port())
	family, level, option := unix.AF_INET6, unix.IPPROTO_IPV6, unix.IPV6_MTU
	var to unix.Sockaddr = &unix.SockaddrInet6{Addr: ip.As16(), Port: port}
	if ip.Is4() {
		family, level, option = unix.AF_INET, unix.IPPROTO_IP, unix.IP_MTU
		to = &unix.SockaddrInet4{Addr: ip.As4(), Port: port}
	}
	fd, err := unix.Socket(family, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, fmt.Errorf("find route to %s: %w", endpoint, err)
	}
	defer func() { _ = unix.Close(fd) }() // nothing was sent
	if err := unix.Connect(fd, to); err != nil {
		return 0, fmt.Errorf("find route to %s: %w", endpoint, err)
	}
	mtu, err := unix.GetsockoptInt(fd, level, option)
	if err != nil {
		return 0, fmt.Errorf("read path MTU to %s: %w", endpoint, err)
	}
	return mtu, nil
}
