package compile

import (
	"fmt"
	"slices"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// The rate limit for logging denied packets, in packets per second. Each denying chain has a separate limit for each
// conntrack direction, so that a flood can neither overload the NFLOG listener nor hide the denials of other policies.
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
	logRule := func(when ruleset.Expr, suffix string) ruleset.Rule {
		return rule.New(when, ruleset.Log{Prefix: ch.direction.String() + suffix, PerSecond: denyLogRate, Burst: denyLogBurst})
	}
	rules := []ruleset.Rule{logRule(ruleset.Direction{Of: ruleset.Original}, ""), logRule(ruleset.Direction{Of: ruleset.Reply}, ruleset.ReplyLogSuffix)}
	if ch.hasUntrackedVariant() && ch.tier != policy.NetworkPolicy { // both variants share the chain of a Deny rule
		rules = append(rules, logRule(isUntracked(), ""))
	}
	return append(rules, policyDropRule(policies))
}

// newDenyChain returns the chain that logs and drops the packets that a Deny rule group matches. It returns nil for
// other actions, or if logging is off.
//
// Logging and dropping must be separate rules, and so need their own chain: once the log rate limit is exceeded,
// nftables skips the rest of the rule, which would skip the drop. The chain's name contains a hash of the policy names,
// so groups with the same policies share the chain, and a name is never reused for other policies.
func (ch *policyChain) newDenyChain(groupAction policy.Action, policies []policy.Name, hash nameHashFunc) *ruleset.Chain {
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
