package kube

import (
	"fmt"
	"slices"

	"github.com/kithnet/kith/policy"
)

// ApplySizeLimit applies a size limit to p. The limit is a number of nftables set elements, and rules that would exceed
// it fail closed (see [policy.Policy.WithinSizeLimit]). If any rule does, ApplySizeLimit also returns a single problem,
// which names the first such rule.
func ApplySizeLimit(p policy.Policy, limit int) (policy.Policy, []Problem) {
	bounded, closed := p.WithinSizeLimit(limit)
	if len(closed) == 0 {
		return p, nil
	}
	first := closed[0]
	r := (*p.RulesFor(first.Direction))[first.Rule]
	if p.Tier == policy.NetworkPolicy && r.DomainCount() > policy.MaxNamespaceDomains {
		// Splitting the policy or raising the limit would not help.
		return bounded, []Problem{domainLimitProblem(p.Key(), first.Rule, r, len(closed)-1)}
	}
	message := fmt.Sprintf("this rule needs %d elements, which takes the policy over the limit of %d: it %s", first.Elements, limit, failClosedEffect(r))
	if more := len(closed) - 1; more > 0 {
		message += fmt.Sprintf(", and so do %d later rules", more)
	}
	return bounded, []Problem{{
		Policy: p.Key(), Field: fmt.Sprintf("spec.%s[%d]", first.Direction, first.Rule), Message: message,
		Fix: "split it into several policies, or raise policy.maxElements in Kith's configuration",
	}}
}

func failClosedEffect(r policy.Rule) string {
	if r.Action == policy.Accept {
		return "allows nothing"
	}
	return "denies all"
}

// WithinSizeLimit returns a copy of c with [ApplySizeLimit] applied to its policy, and any resulting problem added.
func (c Change) WithinSizeLimit(limit int) Change {
	if c.Put == nil {
		return c
	}
	p, problems := ApplySizeLimit(*c.Put, limit)
	if len(problems) == 0 {
		return c
	}
	c.Put, c.Problems = &p, slices.Concat(c.Problems, problems)
	if c.ClusterPolicy != nil {
		o := *c.ClusterPolicy
		o.Problems, c.ClusterPolicy = c.Problems, &o
	}
	return c
}
