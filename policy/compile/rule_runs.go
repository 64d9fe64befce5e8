package compile

import (
	"fmt"
	"slices"
	"strings"

	"github.com/kithnet/kith/policy"
)

// ruleRun is a sequence of consecutive policy rules with the same action. Their order within the run does not matter.
type ruleRun struct {
	action policy.Action
	rules  []ruleWithPolicy
}

type ruleWithPolicy struct {
	policy policy.Policy
	rule   policy.Rule
}

// matchesNothing reports whether a rule has no peers or no ports.
func matchesNothing(r policy.Rule) bool {
	return !r.AllPeers && len(r.Peers) == 0 || !r.AllPorts && len(r.Ports) == 0
}

// canonicalText describes the run's pod selectors and ports, and the ipBlocks in which it resolves named ports. The
// names of the run's sets contain a hash of this text. A changed policy therefore gets new sets, which can be filled
// before the chain's rules switch to them, and no existing set ever changes its meaning.
func (rr ruleRun) canonicalText(named []namedPortBlock) string {
	var b strings.Builder
	for _, r := range rr.rules {
		if !r.rule.AllPeers && !slices.ContainsFunc(r.rule.Peers, policy.Peer.SelectsPods) && len(named) == 0 {
			continue
		}
		for _, p := range r.rule.Peers {
			if p.SelectsPods() {
				fmt.Fprintf(&b, "%t %s\n%s\n", p.OwnNamespace, selectorKey(p.Namespaces), selectorKey(p.Pods))
			}
		}
		fmt.Fprintf(&b, "%t %t %v\n", r.rule.AllPeers, r.rule.AllPorts, r.rule.Ports)
	}
	for _, n := range named {
		fmt.Fprintf(&b, "%x\n", rangesKey(n.ranges))
	}
	return b.String()
}

// splitIntoRuns sorts a chain's rules into evaluation order, and splits them wherever the action changes. A
// NetworkPolicy chain always has exactly one run, which may be empty.
func (s *policyStore) splitIntoRuns(ch *policyChain) []ruleRun {
	policies := make([]policy.Policy, len(ch.policies))
	for i, name := range ch.policies {
		policies[i] = s.enforced[name]
	}
	slices.SortFunc(policies, policy.Policy.Compare)
	var out []ruleRun
	if ch.tier == policy.NetworkPolicy {
		out = append(out, ruleRun{})
	}
	for _, p := range policies {
		for _, r := range *p.RulesFor(ch.direction) {
			if ch.tier != policy.NetworkPolicy {
				if matchesNothing(r) {
					continue
				}
				if len(out) == 0 || out[len(out)-1].action != r.Action {
					out = append(out, ruleRun{action: r.Action})
				}
			}
			out[len(out)-1].rules = append(out[len(out)-1].rules, ruleWithPolicy{p, r})
		}
	}
	return out
}
