package agent

import (
	"context"

	"github.com/kithnet/kith/overlay/engine"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/enforce"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/ruleset"
)

// pathMTURules adapts the enforcer to engine.PMTURules. It stores in nftables the path MTUs that probes have confirmed,
// so that ICMP errors with a lower MTU are dropped.
type pathMTURules struct{ enforcer *enforce.Enforcer }

func (r pathMTURules) ConfirmedMTUs(ctx context.Context) (out []engine.ConfirmedMTU) {
	for _, p := range r.enforcer.StartupMTUs(ctx) {
		out = append(out, engine.ConfirmedMTU(p))
	}
	return out
}

func (r pathMTURules) SetConfirmedMTUs(all []engine.ConfirmedMTU) {
	confirmed := make([]ruleset.ConfirmedMTU, len(all))
	for i, p := range all {
		confirmed[i] = ruleset.ConfirmedMTU(p)
	}
	r.enforcer.Update(func(c *compile.Compiler) { c.SetConfirmedMTUs(confirmed) })
}

// ICMPDropCounts returns, for each confirmed path MTU, the number of ICMP errors that were dropped because they
// reported a lower MTU.
func (pathMTURules) ICMPDropCounts(all []engine.ConfirmedMTU) (map[engine.ConfirmedMTU]uint64, error) {
	var chains []string
	for _, p := range all {
		chains = append(chains, ruleset.ConfirmedMTU(p).Chain())
	}
	dropped, err := nft.ReadDropCounts(chains)
	out := make(map[engine.ConfirmedMTU]uint64, len(all))
	for _, p := range all {
		out[p] = dropped[ruleset.ConfirmedMTU(p).Chain()]
	}
	return out, err
}
