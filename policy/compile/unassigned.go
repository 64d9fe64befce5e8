package compile

import (
	"net/netip"

	"go4.org/netipx"

	"github.com/kithnet/kith/policy/ruleset"
)

// Unassigned returns, as sorted prefixes, the addresses that the table treats as pod CIDRs but that belong to no node
// in n. The table merges adjacent CIDRs, so the prefixes may differ from the CIDRs that the deleted Nodes had.
func (n Network) Unassigned(table ruleset.Ruleset) []netip.Prefix {
	var unassigned netipx.IPSetBuilder
	for _, name := range []string{ruleset.SetCluster4, ruleset.SetCluster6} {
		set := table.Sets[name]
		if set == nil {
			continue
		}
		for key := range set.Elements {
			from, _ := netip.AddrFromSlice([]byte(key.Low))
			to, _ := netip.AddrFromSlice([]byte(key.High))
			unassigned.AddRange(netipx.IPRangeFrom(from, to))
		}
	}
	for _, node := range n.Nodes {
		for _, cidr := range node.PodCIDRs {
			unassigned.RemovePrefix(cidr)
		}
	}
	// The error is ignored: it only reports invalid ranges, which the builder has skipped. They occur if another
	// process has replaced the set with a set of another type.
	ips, _ := unassigned.IPSet()
	return ips.Prefixes()
}
