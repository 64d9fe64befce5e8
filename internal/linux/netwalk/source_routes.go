package netwalk

import (
	"cmp"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"go4.org/netipx"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nldump"
)

// maxComparedPrefixes limits the route lookups of RoutedDifferently, for nodes with large routing tables.
const maxComparedPrefixes = 1024

// RoutedDifferently returns the destinations for which a routing rule gives the local IP source another next hop than
// the local IP other, which may be invalid. The result is sorted and disjoint, and omits the ignored prefixes.
func RoutedDifferently(source, other netip.Addr, ignored []netip.Prefix) ([]netip.Prefix, error) {
	prefixes, err := prefixesOfSourceRules(source)
	if err != nil || len(prefixes) == 0 {
		return nil, err
	}
	var covered, different netipx.IPSetBuilder
	for _, p := range ignored {
		covered.AddPrefix(p)
	}
	// All addresses whose longest matching prefix is the same have the same routes, so one lookup is enough.
	for _, p := range slices.Backward(prefixes[:min(len(prefixes), maxComparedPrefixes)]) {
		var rest netipx.IPSetBuilder
		longer, _ := covered.IPSet() // all prefixes are valid
		rest.AddPrefix(p)
		rest.RemoveSet(longer)
		covered.AddPrefix(p)
		if region, _ := rest.IPSet(); len(region.Ranges()) > 0 && routesDiffer(region.Ranges()[0].From(), source, other) {
			different.AddSet(region)
		}
	}
	set, err := different.IPSet()
	return set.Prefixes(), err
}

// prefixesOfSourceRules returns the prefixes at which the route of a source IP may change, shortest first. It returns
// nil if no routing rule selects that IP.
func prefixesOfSourceRules(source netip.Addr) (prefixes []netip.Prefix, err error) {
	family, all := netlink.FAMILY_V4, netip.PrefixFrom(netip.IPv4Unspecified(), 0)
	if source.Is6() {
		family, all = netlink.FAMILY_V6, netip.PrefixFrom(netip.IPv6Unspecified(), 0)
	}
	rules, err := nldump.Rules(family)
	if !slices.ContainsFunc(rules, func(r netlink.Rule) bool { return r.Src != nil && r.Src.Contains(source.AsSlice()) }) {
		return nil, err
	}
	routes, err := nldump.RoutesOfAllTables(family)
	add := func(destination *net.IPNet) {
		if destination == nil {
			return
		}
		if p, ok := netipx.FromStdIPNet(destination); ok && p.IsValid() && p.Addr().Is4() == source.Is4() {
			prefixes = append(prefixes, p)
		}
	}
	for _, r := range rules {
		add(r.Dst)
	}
	for _, r := range routes {
		if r.Table != unix.RT_TABLE_LOCAL {
			add(r.Dst)
		}
	}
	prefixes = append(prefixes, all)
	slices.SortFunc(prefixes, func(a, b netip.Prefix) int { return cmp.Or(cmp.Compare(a.Bits(), b.Bits()), a.Compare(b)) })
	return slices.Compact(prefixes), err
}

func routesDiffer(to, source, other netip.Addr) bool {
	want := routesFrom(source, to)
	got := routesFrom(other, to)
	if got == nil {
		got = routesFrom(netip.Addr{}, to) // other may not be on an interface yet
	}
	if len(want) == 0 || len(got) == 0 {
		return len(want) != len(got)
	}
	// Routes of one table are the same route, even if it has several next hops.
	return want[0].Table != got[0].Table && (want[0].LinkIndex != got[0].LinkIndex || !want[0].Gw.Equal(got[0].Gw))
}

// routesFrom returns nil if the destination is unreachable.
func routesFrom(source, to netip.Addr) []netlink.Route {
	routes, _ := netlink.RouteGetWithOptions(to.AsSlice(), &netlink.RouteGetOptions{SrcAddr: source.AsSlice()})
	return routes
}
