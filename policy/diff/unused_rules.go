package diff

import (
	"slices"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
)

// RuleRef identifies a rule of a policy.
type RuleRef struct {
	Policy    policy.Name
	Direction policy.Direction
	Index     int
}

// UsedRules returns the rules of c.Policies that match at least one recorded connection, whether or not they decide it.
// A rule also counts as used if it would match for some value of a detail that the record lacks.
func UsedRules(c policy.Cluster, flows []*RecordedFlow) map[RuleRef]bool {
	used, e := map[RuleRef]bool{}, newFlowEvaluator(c)
	for _, s := range flows {
		if s.CannotRecur || flow.ProtocolNumber(s.Protocol) < 0 {
			continue
		}
		for _, variant := range s.variants(e) {
			guesses := variant.candidateGuesses([numVersions]*flowEvaluator{e, e})
			if name := policy.Domain(s.Destination.Domain); name != "" {
				guesses = []flowGuess{{domain: name}}
			}
			for _, g := range guesses {
				part, f := e.minimalCluster(variant, g)
				markMatchingRules(used, part, f)
			}
		}
	}
	return used
}

// markMatchingRules adds the rules of c.Policies that match f to used, by evaluating each rule alone.
func markMatchingRules(used map[RuleRef]bool, c policy.Cluster, f policy.Flow) {
	for _, p := range slices.Clone(c.Policies) {
		for _, d := range []policy.Direction{policy.Ingress, policy.Egress} {
			rules := p.RulesFor(d)
			if rules == nil {
				continue
			}
			for i, rule := range *rules {
				ref := RuleRef{p.Key(), d, i}
				if used[ref] {
					continue
				}
				rule.Action = policy.Accept // a Pass rule would not be named as the decision
				alone := p
				alone.Ingress, alone.Egress = &policy.Rules{rule}, &policy.Rules{rule}
				c.Policies = []policy.Policy{alone}
				v := policy.Decide(c, f)
				if d == policy.Ingress && v.Ingress.Policy == p.Key() || d == policy.Egress && v.Egress.Policy == p.Key() {
					used[ref] = true
				}
			}
		}
	}
}
