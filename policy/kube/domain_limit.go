package kube

import (
	"fmt"
	"slices"

	"github.com/kithnet/kith/policy"
)

// DomainLimitProblems returns a problem that names the first rule of p that exceeds [policy.MaxNamespaceDomains], or
// nil if there is none. p must be a result of [policy.LimitDomains].
func DomainLimitProblems(p policy.Policy) []Problem {
	closed := rulesOverDomainLimit(p)
	if len(closed) == 0 {
		return nil
	}
	return []Problem{domainLimitProblem(p.Key(), closed[0], *(*p.Egress)[closed[0]].OverDomainLimit, len(closed)-1)}
}

func domainLimitProblem(name policy.Name, index int, r policy.Rule, laterRules int) Problem {
	message := fmt.Sprintf("with the domain names of this rule (%d), the namespace's NetworkPolicies exceed their limit of %d: it allows nothing",
		r.DomainCount(), policy.MaxNamespaceDomains)
	if laterRules > 0 {
		message += fmt.Sprintf(", and so do %d later rules", laterRules)
	}
	return Problem{
		Policy: name, Field: fmt.Sprintf("spec.egress[%d]", index), Message: message,
		Fix: "remove names from this or an older policy, or replace several with kith.network/subdomains-of",
	}
}

// rulesOverDomainLimit returns the indexes of the egress rules that the limit has closed.
func rulesOverDomainLimit(p policy.Policy) (closed []int) {
	if p.Egress == nil {
		return nil
	}
	for i, r := range *p.Egress {
		if r.OverDomainLimit != nil {
			closed = append(closed, i)
		}
	}
	return closed
}

// DomainLimiter applies [policy.LimitDomains] to a stream of changes. The zero value is ready to use. Changes of
// NetworkPolicies must come from one goroutine at a time.
type DomainLimiter struct {
	byNamespace map[string][]*limitedPolicy // the policies with domain names, in the order in which they use the limit
}

// limitedPolicy is a NetworkPolicy with domain names, and its current share of the namespace's limit.
type limitedPolicy struct {
	written      Change
	smallestRule int // the lowest number of names in a rule that has any
	used         int
	closedRules  []int
}

// Apply returns c with the limit applied, and a change for each other policy of the namespace whose rules c closes or
// opens. The changes are in the order in which the policies use the limit, after c if it uses none.
func (l *DomainLimiter) Apply(c Change) (changes []Change) {
	namespace := c.Name.Namespace
	namesDomains := c.Put != nil && c.Put.HasDomainPeer()
	if namespace == "" || !namesDomains && len(l.byNamespace[namespace]) == 0 {
		return []Change{c}
	}
	all := slices.DeleteFunc(l.byNamespace[namespace], func(p *limitedPolicy) bool { return p.written.Name == c.Name })
	var changed *limitedPolicy
	if namesDomains {
		changed = newLimitedPolicy(c)
		at, _ := slices.BinarySearchFunc(all, c.Put, func(p *limitedPolicy, q *policy.Policy) int { return p.written.Put.CompareForDomainLimit(*q) })
		all = slices.Insert(all, at, changed)
	} else {
		changes = append(changes, c)
	}
	l.store(namespace, all)
	available := policy.MaxNamespaceDomains
	for _, p := range all {
		// Policies that stay closed are skipped, so that a change is cheap in a namespace with thousands of policies.
		if p != changed && p.used == 0 && p.smallestRule > available {
			continue
		}
		if next, differs := p.limitTo(available); differs || p == changed {
			changes = append(changes, next)
		}
		available -= p.used
	}
	return changes
}

func (l *DomainLimiter) store(namespace string, all []*limitedPolicy) {
	if l.byNamespace == nil {
		l.byNamespace = map[string][]*limitedPolicy{}
	}
	if l.byNamespace[namespace] = all; len(all) == 0 {
		delete(l.byNamespace, namespace)
	}
}

func newLimitedPolicy(c Change) *limitedPolicy {
	p := &limitedPolicy{written: c, smallestRule: policy.MaxNamespaceDomains + 1}
	for _, r := range *c.Put.Egress {
		if n := r.DomainCount(); n > 0 {
			p.smallestRule = min(p.smallestRule, n)
		}
	}
	return p
}

// limitTo gives the policy a new share. It returns the resulting change, and reports whether the set of closed rules
// has changed.
func (p *limitedPolicy) limitTo(available int) (c Change, differs bool) {
	limited, used := p.written.Put.WithinDomainLimit(available)
	closed := rulesOverDomainLimit(limited)
	differs = !slices.Equal(closed, p.closedRules)
	p.used, p.closedRules = used, closed
	c = p.written
	c.Put, c.Problems = &limited, slices.Concat(c.Problems, DomainLimitProblems(limited))
	return c, differs
}
