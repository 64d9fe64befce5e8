package compile

import (
	"fmt"
	"slices"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

// How many packets each chain that denies reports in a second, in each direction: a flood costs who listens no more than that,
// and hides nothing that other policies deny.
const (
	reportRate  = 100
	reportBurst = 200
)

// deny are the rules that drop all, and report some of it.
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

// denied makes the chain to which the chain's next content sends what it denies, if that is reported: a limit ends its rule, and
// the packet would go on. What is not denied never comes there. Its name is a hash of the policies, so that it never changes what
// it stands for; contents of the same policies share it.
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
