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

	"github.com/kithnet/kith/internal/linux/nldump"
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

// UnderlayMTUFunc returns a function that looks up two underlay MTUs for an endpoint. limit is the MTU of this node's
// routes and links. cachedMTU is the kernel's cached path MTU, which any host can lower with an ICMP error. If
// cachedMTU is at least the argument sufficient, it is returned for both, without a route lookup. The function caches
// link MTUs until Run receives a notification, and is not safe for concurrent use.
//
// In kernel mode, a cachedMTU of 1280 or more also lowers limit. Kernel WireGuard always fragments according to the
// cached path MTU, and smaller unfragmented packets cost less than fragments.
func (d *Device) UnderlayMTUFunc(sufficient int) func(endpoint netip.AddrPort) (limit, cachedMTU int, err error) {
	linkCache, cachedAt := map[int]*net.Interface{}, d.Revision()
	return func(endpoint netip.AddrPort) (limit, cachedMTU int, err error) {
		if cachedMTU, err = d.pathMTUs.read(endpoint); err != nil || cachedMTU >= sufficient {
			return cachedMTU, cachedMTU, err
		}
		if revision := d.Revision(); revision != cachedAt {
			cachedAt = revision
			clear(linkCache)
		}
		if limit, err = routeMTU(d.rtnetlink, endpoint, linkCache); err != nil {
			return 0, 0, err
		}
		if d.mode == Kernel && cachedMTU >= minTrustedPathMTU {
			limit = min(limit, cachedMTU)
		}
		return limit, cachedMTU, nil
	}
}

// routeMTU returns the lowest MTU of the local route and links toward endpoint. ICMP errors do not affect it.
func routeMTU(rtnetlink *netlink.Handle, endpoint netip.AddrPort, linkCache map[int]*net.Interface) (int, error) {
	addr := endpoint.Addr().Unmap()
	routes, err := rtnetlink.RouteGetWithOptions(addr.AsSlice(), &netlink.RouteGetOptions{FIBMatch: true, Mark: overlay.UnderlayMark})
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
