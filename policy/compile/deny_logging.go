package compile

import (
	"fmt"
	"slices"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// The rate limit for logging denied packets, in packets per second, for each denying chain and conntrack direction. It
// bounds the load that a flood puts on the NFLOG listener, and keeps the flood from hiding the denials of other
// policies.
const (
	denyLogRate  = 100
	denyLogBurst = 200
)

// denyRules returns the rules that drop every packet on behalf of the given policies. If logging is on, they first log
// the packet, subject to the rate limit.
func (ch *policyChain) denyRules(policies []policy.Name) []ruleset.Rule {
	if !ch.logsDenials {
		return []ruleset.Rule{policyDropRule(policies)}
	}
	report := func(when ruleset.Expr, suffix string) ruleset.Rule {
		return rule.New(when, ruleset.Report{Note: ch.direction.String() + suffix, PerSecond: denyLogRate, Burst: denyLogBurst})
	}
	rules := []ruleset.Rule{report(ruleset.Direction{Of: ruleset.Original}, ""), report(ruleset.Direction{Of: ruleset.Reply}, ruleset.ReplyNote)}
	if ch.appliesToOwnNode() {
		rules = append(rules, report(ruleset.State{States: ruleset.StateUntracked}, ""))
	}
	return append(rules, policyDropRule(policies))
}

// newDenyChain returns the chain that logs and drops the packets that a Deny group matches, or nil if the group does
// not deny or logging is off. Logging needs a separate chain because a packet over the rate limit ends its rule, and
// would escape a drop in the same rule. The chain's name is a hash of the policy names, so its meaning never changes,
// and groups with the same policies share it.
func (ch *policyChain) newDenyChain(groupAction policy.Action, policies []policy.Name, hash nameHash) *ruleset.Chain {
	if groupAction != policy.Deny || !ch.logsDenials {
		return nil
	}
	for n := 0; ; n++ {
		c := rule.RegularChain(ch.name+"_denied_"+hash(fmt.Sprintf("%d\n%v", n, policies)), ch.denyRules(policies))
		collides := func(x *ruleGroup) bool {
			return x.denyChain != nil && x.denyChain.Name == c.Name && !slices.Equal(x.policies, policies)
		}
		if !slices.ContainsFunc(ch.groups, collides) {
			return &c
		}
	}
}
