package firewall

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/linux/netwalk"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/internal/problems"
)

// maxNamedRules is the number of rules per IP family and problem code that are named. The others are counted.
const maxNamedRules = 20

// findProblems reports the rules that drop some traffic between pods, and the drop rules that follow Kith's rules in
// iptables' FORWARD chain. everywhere is the whole IP family.
func (r *Reconciler) findProblems(f *netwalk.Firewalls, podCIDRs []netip.Prefix, everywhere netip.Prefix) []agentapi.Problem {
	var afterKith, bypassed, dropping []netwalk.Rule
	rules, end, _ := f.FilterChain("FORWARD")
	if first := slices.IndexFunc(rules[:end], netwalk.Rule.IsFromKith); first >= 0 {
		afterKith = slices.DeleteFunc(slices.Clone(rules[first:end]), netwalk.Rule.IsFromKith)
	}
	own := r.ifacePrefix + "*"
	for _, pods := range netwalk.PodRanges(podCIDRs, everywhere.Addr()) {
		bypassed = slices.Concat(bypassed,
			f.FindPossibleDrops(netwalk.Traffic{From: pods, In: own, To: everywhere, Out: "*"}, afterKith),
			f.FindPossibleDrops(netwalk.Traffic{From: everywhere, In: "*", To: pods, Out: own}, afterKith))
		dropping = append(dropping, f.FindDrops(netwalk.Traffic{From: pods, In: own, To: pods, Out: own}, rules[:end])...)
	}
	return slices.Concat(
		ruleProblems(agentapi.CodeFirewallRuleBypassed, "", "Kith accepts pod traffic before the drop rule", bypassed),
		ruleProblems(agentapi.CodeFirewallDropsPodTraffic, agentapi.CauseLimitedEffect, "another firewall drops pod traffic that policies may allow, in the rule", dropping))
}

func ruleProblems(code agentapi.Code, cause agentapi.Cause, text string, rules []netwalk.Rule) (found []agentapi.Problem) {
	seen := map[string]bool{}
	for _, rule := range rules {
		detail := fmt.Sprintf("%s with handle %d: see %s", text, rule.Handle, rule.ListCommand())
		if !seen[detail] && len(found) < maxNamedRules {
			found = append(found, problems.WithDefaults(agentapi.Problem{Code: code, Cause: cause, Detail: detail}))
		}
		seen[detail] = true
	}
	if len(found) > 0 {
		found[len(found)-1].Detail += phrase.AndMore("; ", len(seen)-len(found))
	}
	return found
}
