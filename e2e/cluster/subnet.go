package cluster

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// These ranges contain the node networks of all clusters.
const (
	underlayRange4 = "10.89.0.0/16"
	underlayRange6 = "fd00:89::/48"
)

func underlaySubnets(index int) (v4, v6 netip.Prefix) {
	return netip.MustParsePrefix(fmt.Sprintf("10.89.%d.0/24", index)), netip.MustParsePrefix(fmt.Sprintf("fd00:89:0:%x::/64", index))
}

// chooseSubnet sets c.Index. It prefers a subnet that only a default route covers. Otherwise it takes one within a
// wider route, such as a VPN's 10.0.0.0/8, which the cluster's own route then overrides.
func (c *Cluster) chooseSubnet() error {
	// The local table has this machine's own IPs, and a VPN may have its routes in a table of its own.
	routes, err := netlink.RouteListFiltered(netlink.FAMILY_ALL, &netlink.Route{Table: unix.RT_TABLE_UNSPEC}, netlink.RT_FILTER_TABLE)
	if err != nil {
		return fmt.Errorf("list routes: %w", err)
	}
	used := usedPrefixes(routes)
	covered := -1
	for i := range 256 {
		v4, v6 := underlaySubnets(i)
		overlaps := func(p netip.Prefix) bool { return p.Overlaps(v4) || p.Overlaps(v6) }
		isInside := func(p netip.Prefix) bool { return containsPrefix(v4, p) || containsPrefix(v6, p) }
		switch {
		case !slices.ContainsFunc(used, overlaps):
			c.Index = i
			return nil
		case covered < 0 && !slices.ContainsFunc(used, isInside):
			covered = i
		}
	}
	if covered < 0 {
		return fmt.Errorf("every /24 of %s has a route or an IP on this machine: free one, or %s", underlayRange4, remedyUseContainer)
	}
	c.Index = covered
	c.logProgress("NOTICE: while cluster %s is up, %s leads to it instead of following this machine's wider route", c.Name, joinWithCommas(c.underlayPrefixes()))
	return nil
}

// usedPrefixes returns the routes' gateways and destinations, except the destination of a default route.
func usedPrefixes(routes []netlink.Route) (used []netip.Prefix) {
	for _, r := range routes {
		if dst, err := netip.ParsePrefix(r.Dst.String()); err == nil && dst.Bits() > 0 {
			used = append(used, dst)
		}
		if gateway, err := netip.ParseAddr(r.Gw.String()); err == nil {
			used = append(used, netip.PrefixFrom(gateway, gateway.BitLen()))
		}
	}
	return used
}

func containsPrefix(outer, inner netip.Prefix) bool {
	return inner.Bits() >= outer.Bits() && outer.Contains(inner.Addr())
}

// checkRoutedTo fails unless this machine routes the node network to link. A routing rule, such as Tailscale's, can
// override the main table, and kubectl's requests would then go to an unknown host.
func (c *Cluster) checkRoutedTo(link netlink.Link) error {
	for _, address := range c.underlayAddrs(firstNodeHostNumber) {
		routes, err := netlink.RouteGet(address.AsSlice())
		if err == nil && len(routes) > 0 && routes[0].LinkIndex == link.Attrs().Index {
			continue
		}
		remedy := "ip rule add to " + underlayRange4
		if address.Is6() {
			remedy = "ip -6 rule add to " + underlayRange6
		}
		return fmt.Errorf("a routing rule diverts %s from %s, as some VPNs do: disconnect the VPN, or run: %s lookup main priority 1", address, c.rootLink(), remedy)
	}
	return nil
}
