package egress

import (
	"net/netip"
	"slices"

	"go4.org/netipx"
)

// prefixesOf returns the contents of a set as sorted, disjoint prefixes.
func prefixesOf(b *netipx.IPSetBuilder) []netip.Prefix {
	set, _ := b.IPSet() // an error only reports invalid input, which the set omits
	return set.Prefixes()
}

// subtract returns the addresses of all that are not in holes, as sorted, disjoint prefixes.
func subtract(all, holes []netip.Prefix) []netip.Prefix {
	var set netipx.IPSetBuilder
	for _, p := range all {
		set.AddPrefix(p)
	}
	for _, p := range holes {
		set.RemovePrefix(p)
	}
	return prefixesOf(&set)
}

// intersect returns the addresses that are in both a and b, as sorted, disjoint prefixes.
func intersect(a, b []netip.Prefix) []netip.Prefix { return subtract(a, subtract(a, b)) }

// contains reports whether sorted, disjoint prefixes contain addr.
func contains(sorted []netip.Prefix, addr netip.Addr) bool {
	i, found := slices.BinarySearchFunc(sorted, addr, func(p netip.Prefix, a netip.Addr) int { return p.Addr().Compare(a) })
	return found || i > 0 && sorted[i-1].Contains(addr)
}

// firstOverlap returns a prefix that two lists of sorted, disjoint prefixes have in common.
func firstOverlap(a, b []netip.Prefix) (netip.Prefix, bool) {
	for len(a) > 0 && len(b) > 0 {
		switch {
		case a[0].Overlaps(b[0]) && a[0].Bits() > b[0].Bits():
			return a[0], true
		case a[0].Overlaps(b[0]):
			return b[0], true
		case a[0].Addr().Less(b[0].Addr()):
			a = a[1:]
		default:
			b = b[1:]
		}
	}
	return netip.Prefix{}, false
}

// InternalRanges returns the ranges that are never destinations, sorted and disjoint: those of the cluster, and those
// that only have a meaning on one host or link.
func InternalRanges(cluster []netip.Prefix) []netip.Prefix {
	all := slices.Clone(cluster)
	for _, text := range []string{"0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/4", "255.255.255.255/32", "::/127", "fe80::/10", "ff00::/8"} {
		all = append(all, netip.MustParsePrefix(text))
	}
	return subtract(all, nil)
}
