package compile

import (
	"net/netip"

	"go4.org/netipx"

	"github.com/kithnet/kith/policy/ruleset"
)

// UnassignedCIDRs returns, as sorted prefixes, the addresses that the table treats as pod CIDRs but that belong to no
// node in n. The table merges adjacent CIDRs, so the prefixes may differ from the CIDRs that the deleted Nodes had.
func (n Network) UnassignedCIDRs(table ruleset.Ruleset) []netip.Prefix {
	var unassigned netipx.IPSetBuilder
	for _, name := range []string{ruleset.SetCluster4, ruleset.SetCluster6} {
		addIntervals(&unassigned, table, name)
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

// GuardedPodRanges returns the Network.PodRanges that a table was compiled from.
func GuardedPodRanges(table ruleset.Ruleset) []netip.Prefix {
	chain := table.Chains["postrouting"]
	if chain == nil {
		return nil
	}
	var guarded netipx.IPSetBuilder
	for _, r := range chain.Rules {
		for _, e := range r.Exprs {
			if lookup, ok := e.(ruleset.Lookup); ok && r.Comment == string(NodeUnknown) && lookup.Op != ruleset.NotEqual {
				addIntervals(&guarded, table, lookup.Set)
			}
		}
	}
	ips, _ := guarded.IPSet() // as in UnassignedCIDRs
	return ips.Prefixes()
}

// addIntervals adds the elements of an interval set of addresses, if the table has that set.
func addIntervals(to *netipx.IPSetBuilder, table ruleset.Ruleset, name string) {
	set := table.Sets[name]
	if set == nil {
		return
	}
	for key := range set.Elements {
		low, _ := netip.AddrFromSlice([]byte(key.Low))
		high, _ := netip.AddrFromSlice([]byte(key.High))
		to.AddRange(netipx.IPRangeFrom(low, high))
	}
}
