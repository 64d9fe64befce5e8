package compile

import (
	"net/netip"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// tiersFor returns the policy chains that apply to a dispatcher's traffic, in order of evaluation. Either may be nil.
func tiersFor(d base.Dispatcher, ingress, egress tierChains) [2]*policyChain {
	chains := egress
	if d.Direction == policy.Ingress {
		chains = ingress
	}
	if d.OnlyClusterPolicies {
		return [2]*policyChain{chains.admin, chains.baselineChain()}
	}
	return [2]*policyChain{chains.admin, chains.networkOrBaseline}
}

// entryChain returns the name of an attachment's entry chain for d, or "" if no policy ever applies. Pods with the same
// policies share the chain.
func (c *Compiler) entryChain(a *attachmentState, d base.Dispatcher) string {
	rules := []ruleset.Rule{rule.Jump(d.IdentifyChain)}
	for tier := range 2 {
		if name := c.jumpTarget(a, func(ingress, egress tierChains) *policyChain { return tiersFor(d, ingress, egress)[tier] }, d.ChainSuffix); name != "" {
			rules = append(rules, rule.Jump(name))
		}
	}
	if len(rules) == 1 {
		return ""
	}
	// A NetworkPolicy chain always reaches a verdict. Without a final accept, a packet that returns from one is
	// dropped.
	if rest := tiersFor(d, a.ingress, a.egress)[1]; rest == nil || rest.tier != policy.NetworkPolicy || len(a.switchovers) > 0 {
		rules = append(rules, d.DefaultAccept)
	}
	return c.acquireSharedChain(a, "tiers_", rules)
}

// dispatchElements returns the elements that send the traffic of a pod IP to its entry chains.
func (c *Compiler) dispatchElements(a *attachmentState, addr netip.Addr) []ruleset.ElementChange {
	key, family := ruleset.ExactKey(ruleset.AddrPart(addr)), byFamily(addr, 0, 1)
	elements := []ruleset.ElementChange{{Set: byFamily(addr, ruleset.SetSubjects4, ruleset.SetSubjects6), Key: key}}
	for _, d := range base.Dispatchers() {
		if name := c.entryChain(a, d); name != "" {
			elements = append(elements,
				ruleset.ElementChange{Set: d.IsolatedSets[family], Key: key},
				ruleset.ElementChange{Set: d.VerdictMaps[family], Key: key, Value: jumpValue(name)})
		}
	}
	return elements
}
