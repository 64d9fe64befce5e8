package compile

import (
	"fmt"
	"slices"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

// The rate limit for logging denied packets, in packets per second, for each denying chain and conntrack direction. It
// bounds the load that a flood puts on the NFLOG listener, and keeps the flood from hiding the denials of other
// policies.
const (
	reportRate  = 100
	reportBurst = 200
)

// denyRules returns the rules that drop every packet on behalf of the given policies. If logging is on, they first log
// the packet, subject to the rate limit.
func (ch *chain) deny(by []policy.Name) []ruleset.Rule {
	if !ch.reports {
		return []ruleset.Rule{dropFor(by)}
	}
	report := func(when ruleset.Expr, suffix string) ruleset.Rule {
		return rule(when, ruleset.Report{Note: ch.direction.String() + suffix, PerSecond: reportRate, Burst: reportBurst})
	}
	rules := []ruleset.Rule{report(ruleset.Direction{Of: ruleset.Original}, ""), report(ruleset.Direction{Of: ruleset.Reply}, ruleset.ReplyNote)}
	if ch.meetsNode() {
		rules = append(rules, report(ruleset.State{States: ruleset.StateUntracked}, ""))
	}
	return append(rules, dropFor(by))
}

// newDenyChain returns the chain that logs and drops the packets that a Deny group matches, or nil if the group does
// not deny or logging is off. Logging needs a separate chain because a packet over the rate limit ends its rule, and
// would escape a drop in the same rule. The chain's name is a hash of the policy names, so its meaning never changes,
// and groups with the same policies share it.
func (ch *chain) denied(does policy.Action, by []policy.Name, hash func(string) string) *ruleset.Chain {
	if does != policy.Deny || !ch.reports {
		return nil
	}
	for n := 0; ; n++ {
		c := regular(ch.name+"_denied_"+hash(fmt.Sprintf("%d\n%v", n, by)), ch.deny(by))
		meets := func(x *content) bool {
			return x.denied != nil && x.denied.Name == c.Name && !slices.Equal(x.policies, by)
		}
		if !slices.ContainsFunc(ch.contents, meets) {
			return &c
		}
	}
}
