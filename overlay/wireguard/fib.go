package wireguard

import (
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/nldump"
	"github.com/kithnet/kith/overlay"
)

// fib (forwarding information base) is a snapshot of one IP family's routing rules, and of its routes that overlap pod
// CIDRs. It is used to choose the addresses for kernel route lookups, and to work out what a lookup does not return:
// which rule matched, and which route caused an error.
type fib struct {
	src      netip.Addr
	selected selector
	// index of the interface on which packets from src arrive, or 0 if src is an IP of the node itself
	podLinkIndex        int
	rules               []netlink.Rule // sorted by priority
	routes              []netlink.Route
	foreignDestinations []netip.Prefix // the destination prefixes of the rules, and of the routes that are not Kith's
}

// routeMatch is a route and the priority of the rule that selected its table. The route is zero if the rule itself
// rejects the packet.
type routeMatch struct {
	rule  int
	route netlink.Route
}

func readFIB(links *netlink.Handle, src netip.Addr, cidrs []netip.Prefix) (fib, error) {
	f, family := fib{src: src}, netlink.FAMILY_V4
	if src.Is6() {
		family = netlink.FAMILY_V6
	}
	var err error
	f.rules, err = nldump.Retry(func() ([]netlink.Rule, error) { return links.RuleList(family) })
	if lacksPolicyRouting(err) {
		f.rules = []netlink.Rule{{Table: unix.RT_TABLE_MAIN, Goto: -1, SuppressPrefixlen: -1}}
	} else if err != nil {
		return f, fmt.Errorf("list routing rules: %w", err)
	}
	f.routes, err = nldump.Retry(func() (routes []netlink.Route, err error) {
		err = links.RouteListFilteredIter(family, &netlink.Route{}, netlink.RT_FILTER_TABLE, func(r netlink.Route) bool {
			if r.Dst != nil && (r.Protocol == routeProtocol || slices.ContainsFunc(cidrs, toPrefix(*r.Dst).Overlaps)) {
				routes = append(routes, r)
			}
			return true
		})
		return routes, err
	})
	if err != nil {
		return f, fmt.Errorf("list routes: %w", err)
	}
	for _, r := range f.routes {
		if r.Protocol != routeProtocol {
			f.foreignDestinations = append(f.foreignDestinations, toPrefix(*r.Dst))
		}
	}
	for _, r := range f.rules {
		if r.Dst != nil {
			f.foreignDestinations = append(f.foreignDestinations, toPrefix(*r.Dst).Masked())
		}
	}
	return f, nil
}

// podSourcePrefixes returns the source prefixes of the rules that match some local pods, but not the node's mesh IP.
func (f fib) podSourcePrefixes(local []netip.Prefix) []netip.Prefix {
	var selectors []netip.Prefix
	for _, r := range f.rules {
		if r.Src != nil && !toPrefix(*r.Src).Contains(f.src) && slices.ContainsFunc(local, toPrefix(*r.Src).Overlaps) {
			selectors = append(selectors, toPrefix(*r.Src))
		}
	}
	return selectors
}

// withPodSourceIn returns a copy of f whose source is a local pod with an IP in selector, or false if there is no such
// pod.
func (f fib) withPodSourceIn(selector netip.Prefix) (fib, bool) {
	for _, r := range f.routes {
		if dst := toPrefix(*r.Dst); r.Table == unix.RT_TABLE_MAIN && r.LinkIndex != 0 && dst.IsSingleIP() && selector.Contains(dst.Addr()) {
			f.src, f.podLinkIndex = dst.Addr(), r.LinkIndex
			return f, true
		}
	}
	return f, false
}

// withSelectedSources returns a copy of f for each of the node's own IPs that a rule selects by its source.
func (f fib) withSelectedSources(own []netip.Addr) (copies []fib) {
	for _, f.src = range own {
		if slices.ContainsFunc(f.rules, func(r netlink.Rule) bool { return r.Src != nil && toPrefix(*r.Src).Contains(f.src) }) {
			copies = append(copies, f)
		}
	}
	return copies
}

// sampleIPs returns the IPs to look up for cidr: its first pod IP, and one IP in each narrower prefix that has a route
// or a rule.
func (f fib) sampleIPs(cidr netip.Prefix) []netip.Addr {
	first := overlay.MeshAddress(cidr).Next()
	if !cidr.Contains(first) {
		return nil
	}
	out := []netip.Addr{first}
	for _, p := range f.foreignDestinations {
		if cidr.Contains(p.Addr()) && first.Less(p.Addr()) {
			out = append(out, overlay.MeshAddress(p))
		}
	}
	return out
}

// overrides reports whether the matched route or rule diverts packets away from the pods in cidr. local lists this
// node's pod CIDRs.
func (m routeMatch) overrides(cidr netip.Prefix, local []netip.Prefix) bool {
	r := m.route
	switch {
	case r.Protocol == routeProtocol, r.Type == unix.RTN_BROADCAST, r.Type == unix.RTN_ANYCAST:
		return false
	case slices.Contains(local, cidr):
		// A route in the main table cannot override a local pod, because the pod's host route is always the longest
		// match there.
		return r.Table != unix.RT_TABLE_MAIN && r.Type != unix.RTN_LOCAL
	}
	// A wider route in the main table is not a conflict. It can match only while Kith's own route is missing, and that
	// route will be restored.
	return r.Table != unix.RT_TABLE_MAIN || toPrefix(*r.Dst).Bits() >= cidr.Bits()
}

// rulesFor returns the rules that the kernel evaluates for dst, in order.
func (f fib) rulesFor(dst netip.Addr) []netlink.Rule {
	contains := func(n *net.IPNet, addr netip.Addr) bool { return n == nil || toPrefix(*n).Contains(addr) }
	var out []netlink.Rule
	next := 0
	for _, r := range f.rules {
		selects := contains(r.Src, f.src) && contains(r.Dst, dst) && f.selected.matches(r) && r.Tos == 0 &&
			r.OifName == "" && (r.UIDRange == nil || r.UIDRange.Start == 0)
		switch {
		case r.Priority < next, selects == r.Invert:
		case r.Goto >= 0:
			next = r.Goto
		default:
			out = append(out, r)
		}
	}
	return out
}

// ruleFor returns the priority of the first rule that looks up dst in table, or -1.
func (f fib) ruleFor(table int, dst netip.Addr) int {
	for _, r := range f.rulesFor(dst) {
		if r.Table == table {
			return r.Priority
		}
	}
	return -1
}

// findRejection returns the route or rule that made the kernel's lookup of dst fail with errno.
func (f fib) findRejection(dst netip.Addr, errno unix.Errno) (routeMatch, bool) {
	var tableless *routeMatch
	for _, rule := range f.rulesFor(dst) {
		// The netlink package does not report a rule's action, so a rule without a table is only a candidate for the
		// rejection. Such a rule never causes EHOSTUNREACH.
		if rule.Table == unix.RT_TABLE_UNSPEC && errno != unix.EHOSTUNREACH {
			tableless = &routeMatch{rule: rule.Priority}
		}
		route, bits := f.longestMatch(rule.Table, dst)
		if rejectKind(route) != "" && (route.Type == unix.RTN_UNREACHABLE) == (errno == unix.EHOSTUNREACH) {
			return routeMatch{rule.Priority, route}, true
		}
		if bits > rule.SuppressPrefixlen && route.Type != unix.RTN_THROW {
			break
		}
	}
	if tableless == nil {
		return routeMatch{}, false
	}
	return *tableless, true
}

// longestMatch returns the most specific route to dst in a table, and that route's prefix length. The length is -1 if
// there is no route.
func (f fib) longestMatch(table int, dst netip.Addr) (best netlink.Route, bits int) {
	bits = -1
	for _, r := range f.routes {
		if p := toPrefix(*r.Dst); r.Table == table && p.Contains(dst) && (p.Bits() > bits || p.Bits() == bits && r.Priority < best.Priority) {
			best, bits = r, p.Bits()
		}
	}
	return best, bits
}

func rejectKind(r netlink.Route) string {
	return map[int]string{unix.RTN_BLACKHOLE: "blackhole", unix.RTN_UNREACHABLE: "unreachable", unix.RTN_PROHIBIT: "prohibit"}[r.Type]
}
