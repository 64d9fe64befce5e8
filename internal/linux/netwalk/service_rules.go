package netwalk

import (
	"cmp"
	"slices"

	"golang.org/x/sys/unix"
)

// HasServiceRules reports whether arriving packets enter kube-proxy's NAT rules, in any of its modes. It looks for the
// rule in the base chain, because a flush leaves the chains in place.
func (f *Firewalls) HasServiceRules() bool {
	for _, c := range f.kernel.chainsByHook[unix.NF_INET_PRE_ROUTING] {
		if !c.isNAT {
			continue
		}
		rules, err := f.kernel.rulesByChain.get(c.nftObject, f.kernel.readRules)
		f.err = cmp.Or(f.err, err)
		if slices.ContainsFunc(rules, func(r Rule) bool { return c.table == "kube-proxy" || r.action().chain == "KUBE-SERVICES" }) {
			return true
		}
	}
	return false
}

// LegacyNATTable returns the nat table of iptables-legacy in the kernel's binary format, or nil if there is none.
func LegacyNATTable(family uint8) ([]byte, error) {
	tables, err := readLegacyTables(family, "filter", "mangle", "raw", "security")
	if len(tables) == 0 {
		return nil, err
	}
	return tables[0].entries, nil
}
