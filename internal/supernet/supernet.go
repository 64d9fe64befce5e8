// Package supernet finds one prefix that contains several. A single comparison with that prefix shows that an address
// is in none of them, which saves a lookup for most packets. AnyContains is the exact test.
package supernet

import (
	"net/netip"
	"slices"
)

// Of returns the longest prefix that contains all prefixes of the IP family of like. It returns the zero Prefix if
// there are none, or if only the default route contains them.
func Of(prefixes []netip.Prefix, like netip.Addr) (all netip.Prefix) {
	for _, p := range prefixes {
		if p.Addr().BitLen() != like.BitLen() {
			continue
		}
		if !all.IsValid() {
			all = p
		}
		for all.Bits() > p.Bits() || !all.Contains(p.Addr()) {
			all = netip.PrefixFrom(all.Addr(), all.Bits()-1)
		}
	}
	if all.Bits() <= 0 {
		return netip.Prefix{}
	}
	return all.Masked()
}

// Widen returns the /16 or the /32 that contains an IPv4 or an IPv6 prefix, unless that would contain one of the
// addresses in avoid. The result rarely changes when a cluster grows, and nftables compares it in a single step.
func Widen(p netip.Prefix, avoid []netip.Addr) netip.Prefix {
	bits := 32
	if p.Addr().Is4() {
		bits = 16
	}
	if wide := netip.PrefixFrom(p.Addr(), bits).Masked(); p.Bits() > bits && !slices.ContainsFunc(avoid, wide.Contains) {
		return wide
	}
	return p
}

// AnyContains reports whether one of the prefixes contains addr.
func AnyContains(prefixes []netip.Prefix, addr netip.Addr) bool {
	return slices.ContainsFunc(prefixes, func(p netip.Prefix) bool { return p.Contains(addr) })
}
