package random

import (
	"slices"

	"github.com/kithnet/kith/policy"
)

// Shrink minimizes a failing test case: it removes objects from c for as long as fails still returns true.
func Shrink(c policy.Cluster, fails func(policy.Cluster) bool) policy.Cluster {
	for {
		smaller, ok := shrinkOnce(c, fails)
		if !ok {
			return c
		}
		c = smaller
	}
}

// shrinkOnce returns the first smaller cluster that still fails. It tries removing whole objects before parts of
// policies.
func shrinkOnce(c policy.Cluster, fails func(policy.Cluster) bool) (policy.Cluster, bool) {
	for _, without := range []func(policy.Cluster, int) (policy.Cluster, bool){
		func(c policy.Cluster, i int) (policy.Cluster, bool) {
			var ok bool
			c.Policies, ok = withoutIndex(c.Policies, i)
			return c, ok
		},
		func(c policy.Cluster, i int) (policy.Cluster, bool) {
			var ok bool
			c.Pods, ok = withoutIndex(c.Pods, i)
			return c, ok
		},
		func(c policy.Cluster, i int) (policy.Cluster, bool) {
			var ok bool
			c.DNSAnswers, ok = withoutIndex(c.DNSAnswers, i)
			return c, ok
		},
		withoutPolicyPart,
	} {
		for i := 0; ; i++ {
			smaller, ok := without(c, i)
			if !ok {
				break
			}
			if fails(smaller) {
				return smaller, true
			}
		}
	}
	return c, false
}

func withoutIndex[T any](all []T, i int) ([]T, bool) {
	if i >= len(all) {
		return nil, false
	}
	return slices.Delete(slices.Clone(all), i, i+1), true
}

// withoutPolicyPart returns a copy of c without the policy part at index i. The parts are all directions, rules, peers
// and ports of all policies, numbered in order. It returns false if i is out of range.
func withoutPolicyPart(c policy.Cluster, i int) (policy.Cluster, bool) {
	c.Policies = slices.Clone(c.Policies)
	for n := range c.Policies {
		p := &c.Policies[n]
		for _, rules := range []**policy.Rules{&p.Ingress, &p.Egress} {
			if *rules == nil {
				continue
			}
			if i == 0 {
				*rules = nil
				return c, true
			}
			i--
			fewer, remainingIndex := withoutRulePart(**rules, i)
			if remainingIndex < 0 {
				*rules = &fewer
				return c, true
			}
			i = remainingIndex
		}
	}
	return c, false
}

// withoutRulePart returns a copy of rules without the rule, peer or port at index i, and -1. If i is out of range, it
// returns rules unchanged, and i minus the number of parts so that the caller can continue with the next list.
func withoutRulePart(rules policy.Rules, i int) (policy.Rules, int) {
	for n, r := range rules {
		if i == 0 {
			return slices.Delete(slices.Clone(rules), n, n+1), -1
		}
		i--
		if i < len(r.Peers)+len(r.Ports) {
			fewer := slices.Clone(rules)
			if i < len(r.Peers) {
				fewer[n].Peers, _ = withoutIndex(r.Peers, i)
			} else {
				fewer[n].Ports, _ = withoutIndex(r.Ports, i-len(r.Peers))
			}
			return fewer, -1
		}
		i -= len(r.Peers) + len(r.Ports)
	}
	return rules, i
}
