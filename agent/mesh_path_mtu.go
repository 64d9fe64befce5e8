package agent

import (
	"context"

	"github.com/kithnet/kith/overlay/engine"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/enforce"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/ruleset"
)

// pathMTURules adapts the enforcer to engine.Rules. It stores in nftables the path MTUs that probes have confirmed
// (type Proof), so that ICMP errors with a lower MTU are dropped.
type pathMTURules struct{ enforcer *enforce.Enforcer }

func (r pathMTURules) Proved(ctx context.Context) (out []engine.Proof) {
	for _, p := range r.enforcer.Proved(ctx) {
		out = append(out, engine.Proof(p))
	}
	return out
}

func (r pathMTURules) SetProved(all []engine.Proof) {
	proved := make([]ruleset.Proof, len(all))
	for i, p := range all {
		proved[i] = ruleset.Proof(p)
	}
	r.enforcer.Update(func(c *compile.Compiler) { c.SetProved(proved) })
}

// Contradictions returns, for each confirmed path MTU, the number of ICMP errors that were dropped because they
// reported a lower MTU.
func (pathMTURules) Contradictions(all []engine.Proof) (map[engine.Proof]uint64, error) {
	var chains []string
	for _, p := range all {
		chains = append(chains, ruleset.Proof(p).Chain())
	}
	dropped, err := nft.Dropped(chains)
	out := make(map[engine.Proof]uint64, len(all))
	for _, p := range all {
		out[p] = dropped[ruleset.Proof(p).Chain()]
	}
	return out, err
}
