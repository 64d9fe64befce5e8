package kube

import (
	"fmt"
	"slices"

	"github.com/kithnet/kith/policy"
)

// Bound applies a size limit to p: rules that would exceed limit set elements fail closed (see
// [policy.Policy.Bounded]). If there are any, it returns one problem, which names the first.
func Bound(p policy.Policy, limit int) (policy.Policy, []Problem) {
	bounded, closed := p.Bounded(limit)
	if len(closed) == 0 {
		return p, nil
	}
	first := closed[0]
	r := (*p.In(first.Direction))[first.Rule]
	message := fmt.Sprintf("this rule needs %d elements, which takes the policy over the limit of %d: it %s", first.Elements, limit, failClosedEffect(r))
	if more := len(closed) - 1; more > 0 {
		message += fmt.Sprintf(", and so do %d later rules", more)
	}
	return bounded, []Problem{{
		p.Key(), fmt.Sprintf("spec.%s[%d]", first.Direction, first.Rule), message,
		"split it into several policies, or raise policy.maxElements in Kith's configuration",
	}}
}

func failClosedEffect(r policy.Rule) string {
	if r.Action == policy.Accept {
		return "allows nothing"
	}
	return "denies all"
}

// Bounded returns a copy of c with [Bound] applied to its policy, and any resulting problem added.
func (c Change) Bounded(limit int) Change {
	if c.Put == nil {
		return c
	}
	p, problems := Bound(*c.Put, limit)
	if len(problems) == 0 {
		return c
	}
	c.Put, c.Problems = &p, slices.Concat(c.Problems, problems)
	if c.Object != nil {
		o := *c.Object
		o.Problems, c.Object = c.Problems, &o
	}
	return c
}
