package netwalk

import (
	"bytes"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/nfnetlink"
)

// HasServiceRules reports whether arriving packets enter kube-proxy's NAT rules, in any of its modes. It looks for the
// rule in the base chain, because a flush leaves the chains in place.
func (f *Firewalls) HasServiceRules() (bool, error) {
	for _, c := range f.kernel.chainsByHook[unix.NF_INET_PRE_ROUTING] {
		if !c.isNAT {
			continue
		}
		rules, err := f.kernel.readRules(c.nftObject)
		if err != nil {
			return false, err
		}
		if slices.ContainsFunc(rules, func(r rule) bool {
			return c.table == "kube-proxy" || slices.ContainsFunc(r.Expressions, jumpsToServices)
		}) {
			return true, nil
		}
	}
	// iptables-legacy stores a jump as an offset, so the rule is recognized by kube-proxy's comment.
	tables, err := readLegacyTables(f.kernel.family, "filter", "mangle", "raw")
	return slices.ContainsFunc(tables, func(t legacyTable) bool { return bytes.Contains(t.entries, []byte("kubernetes service portals")) }), err
}

func jumpsToServices(x nfnetlink.Expression) bool {
	return x.Name == "immediate" && x.Nested(unix.NFTA_IMMEDIATE_DATA).Nested(unix.NFTA_DATA_VERDICT).Text(unix.NFTA_VERDICT_CHAIN) == "KUBE-SERVICES"
}
