// Package peercidrs summarizes the IPs of many peers as a few CIDRs.
//
// Peers in a private IPv4 range are merged only with each other, and stay listed beside a wider CIDR such as 0.0.0.0/0.
// A suggested rule for the internet denies those ranges, so their peers need rules of their own.
package peercidrs

import (
	"cmp"
	"net/netip"
	"slices"
)

// MaxCIDRs is the most CIDRs that Merge returns. Readers reject a traffic history with a longer list, so the value is
// part of the stored format.
const MaxCIDRs = 8

// PrivateRanges returns the ranges of RFC 1918 and RFC 6598, from which clusters take their pod and node IPs.
func PrivateRanges() []netip.Prefix {
	return []netip.Prefix{
		netip.PrefixFrom(netip.AddrFrom4([4]byte{10}), 8),
		netip.PrefixFrom(netip.AddrFrom4([4]byte{100, 64}), 10),
		netip.PrefixFrom(netip.AddrFrom4([4]byte{172, 16}), 12),
		netip.PrefixFrom(netip.AddrFrom4([4]byte{192, 168}), 16),
	}
}

// Covers reports whether one CIDR of the summary already represents the peers in p.
func Covers(summary []netip.Prefix, p netip.Prefix) bool {
	return slices.ContainsFunc(summary, func(c netip.Prefix) bool { return contains(c, p) && scopeOf(c) == scopeOf(p) })
}

// Merge returns at most MaxCIDRs sorted CIDRs that cover all the given ones. It widens by whole bytes, so that a stream
// of new IPs changes the result only a few times. It modifies all.
func Merge(all []netip.Prefix) []netip.Prefix {
	for {
		slices.SortFunc(all, compareByScope)
		distinct := all[:0]
		for _, p := range all {
			if len(distinct) == 0 || !Covers(distinct[len(distinct)-1:], p) {
				distinct = append(distinct, p)
			}
		}
		if len(distinct) <= MaxCIDRs {
			slices.SortFunc(distinct, netip.Prefix.Compare)
			return distinct
		}
		// There are fewer than MaxCIDRs scopes, so two neighbors share one.
		var narrowest netip.Prefix
		for i, p := range distinct[1:] {
			if common := commonCIDR(distinct[i], p); common.Bits() > narrowest.Bits() {
				narrowest = common
			}
		}
		all = append(distinct, narrowest)
	}
}

// scopeOf returns the limit to which p may be widened: its private range, or else its whole IP family.
func scopeOf(p netip.Prefix) netip.Prefix {
	for _, private := range PrivateRanges() {
		if contains(private, p) {
			return private
		}
	}
	return netip.PrefixFrom(p.Addr(), 0).Masked()
}

// commonCIDR returns the narrowest CIDR of whole bytes that contains a and b, but at most their scope. It returns the
// zero Prefix if their scopes differ.
func commonCIDR(a, b netip.Prefix) netip.Prefix {
	scope := scopeOf(a)
	if scope != scopeOf(b) {
		return netip.Prefix{}
	}
	for bits := min(a.Bits(), b.Bits()) &^ 7; bits > scope.Bits(); bits -= 8 {
		if p := netip.PrefixFrom(a.Addr(), bits).Masked(); p.Contains(b.Addr()) {
			return p
		}
	}
	return scope
}

func contains(outer, inner netip.Prefix) bool {
	return outer.Bits() <= inner.Bits() && outer.Contains(inner.Addr())
}

// compareByScope groups CIDRs by scope. The private ranges come first, so that Merge widens them in a tie, because a
// wide public CIDR makes a port count as public.
func compareByScope(a, b netip.Prefix) int {
	return cmp.Or(cmp.Compare(scopeOf(b).Bits(), scopeOf(a).Bits()), a.Compare(b))
}
