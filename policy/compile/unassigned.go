package compile

import (
	"net/netip"

	"github.com/kithnet/kith/policy/ruleset"
)

// Unassigned returns, as sorted prefixes, the addresses that the table treats as pod CIDRs but that belong to no node
// in n. The table merges adjacent CIDRs, so the prefixes may differ from the CIDRs that the deleted Nodes had.
func (n Network) Unassigned(table ruleset.Ruleset) []netip.Prefix {
	var found, assigned []addrRange
	for _, name := range []string{ruleset.SetCluster4, ruleset.SetCluster6} {
		set := table.Sets[name]
		if set == nil {
			continue
		}
		for key := range set.Elements {
			from, _ := netip.AddrFromSlice([]byte(key.Low))
			to, _ := netip.AddrFromSlice([]byte(key.High))
			// Another process may have replaced the set with one of another type.
			if from.IsValid() && from.BitLen() == to.BitLen() && !to.Less(from) {
				found = append(found, addrRange{from, to})
			}
		}
	}
	for _, node := range n.Nodes {
		for _, cidr := range node.PodCIDRs {
			assigned = append(assigned, prefixRange(cidr))
		}
	}
	assigned = mergeRanges(assigned)
	var out []netip.Prefix
	for _, r := range mergeRanges(found) {
		for _, rest := range subtractRanges(r, assigned) {
			out = append(out, rest.prefixes()...)
		}
	}
	return out
}

// prefixes returns the fewest prefixes that cover exactly the range.
func (r addrRange) prefixes() []netip.Prefix {
	var out []netip.Prefix
	for bits := 0; ; bits++ {
		p := netip.PrefixFrom(r.from, bits)
		covered := prefixRange(p)
		if covered.from != r.from || r.to.Less(covered.to) {
			continue
		}
		if out = append(out, p); covered.to == r.to {
			return out
		}
		r.from, bits = covered.to.Next(), -1
	}
}
