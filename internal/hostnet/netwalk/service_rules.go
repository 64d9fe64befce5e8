package netwalk

import (
	"bytes"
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
		rules, err := f.kernel.readRules(c.nftObject)
		f.err = cmp.Or(f.err, err)
		if slices.ContainsFunc(rules, func(r Rule) bool { return c.table == "kube-proxy" || r.action().chain == "KUBE-SERVICES" }) {
			return true
		}
	}
	// iptables-legacy stores a jump as an offset, so the rule is recognized by kube-proxy's comment.
	tables, err := readLegacyTables(f.kernel.family, "filter", "mangle", "raw")
	f.err = cmp.Or(f.err, err)
	return slices.ContainsFunc(tables, func(t legacyTable) bool { return bytes.Contains(t.entries, []byte("kubernetes service portals")) })
}
