package policy

import (
	"fmt"
	"maps"
	"slices"

	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/selection"
)

// MaxElements is the default limit on a policy's size, in estimated nftables set elements.
const MaxElements = 1 << 16

// MaxRules limits the number of rules in one direction of a policy. The limit bounds memory use: an empty rule takes
// only three bytes in a manifest, but about a hundred bytes once parsed.
const MaxRules = 1 << 16

// Estimated numbers of nftables set elements for a peer given by a label selector, whose real number of matches is not
// known in advance. A selector that requires no specific label value is called broad, because it may match most of the
// cluster.
const (
	selectorCost      = 64
	broadSelectorCost = 2048
)

// elementCounter estimates the size of a policy's rules in the kernel and in the agent. A CIDR, each of its exceptions
// and a port cost one element each. A domain name or a selector costs selectorCost, and a broad selector
// broadSelectorCost. A repeated selector is free, but every rule costs at least one.
type elementCounter struct {
	total         int
	seenSelectors map[string]bool
}

// add returns the estimated number of set elements for r. If the total stays within limit, add includes the estimate in
// the total and returns true.
func (c *elementCounter) add(r Rule, limit int) (n int, ok bool) {
	n = len(r.Ports)
	newSelectors := map[string]bool{}
	for _, p := range r.Peers {
		switch {
		case p.Block != nil:
			n += 1 + len(p.Block.Except)
		case len(p.Domains) > 0:
			n += selectorCost * len(p.Domains)
		default:
			if key := p.selectorKey(); !c.seenSelectors[key] && !newSelectors[key] {
				newSelectors[key] = true
				n += p.elementCost()
			}
		}
	}
	n = max(n, 1)
	if c.total+n > limit {
		return n, false
	}
	c.total += n
	maps.Copy(c.seenSelectors, newSelectors)
	return n, true
}

func (p Peer) selectorKey() string {
	return fmt.Sprintf("%t %v / %v / %v", p.OwnNamespace, p.Namespaces, p.Pods, p.Nodes)
}

func (p Peer) elementCost() int {
	if p.Nodes != nil || p.OwnNamespace || requiresLabelValue(p.Namespaces) || requiresLabelValue(p.Pods) {
		return selectorCost
	}
	return broadSelectorCost
}

// requiresLabelValue reports whether s matches only objects that have one of a fixed set of values for some label.
func requiresLabelValue(s labels.Selector) bool {
	if s == nil {
		return true // a nil selector matches nothing
	}
	requirements, _ := s.Requirements()
	return slices.ContainsFunc(requirements, func(r labels.Requirement) bool {
		switch r.Operator() {
		case selection.In, selection.Equals, selection.DoubleEquals:
			return true
		}
		return false
	})
}

// failClosed returns the fail-closed replacement for a rule that cannot be enforced as written. An Accept rule becomes
// a rule that matches nothing, and a Deny or Pass rule becomes one that denies everything.
func (r Rule) failClosed() Rule {
	if r.Action == Accept {
		return Rule{Name: r.Name}
	}
	return Rule{Name: r.Name, Action: Deny, AllPeers: true, AllPorts: true}
}

// RulePosition identifies a rule by its direction and index in a policy, and gives its estimated size in set elements.
type RulePosition struct {
	Direction Direction
	Rule      int
	Elements  int
}

// WithinSizeLimit returns a copy of p in which each rule that would exceed limit fails closed (see [Rule.failClosed]),
// and the positions of those rules. Ingress rules are counted first. A rejected rule uses none of the limit, so later
// rules may still fit.
func (p Policy) WithinSizeLimit(limit int) (bounded Policy, closed []RulePosition) {
	c := elementCounter{seenSelectors: map[string]bool{}}
	for _, d := range []struct {
		direction Direction
		rules     **Rules
	}{{Ingress, &p.Ingress}, {Egress, &p.Egress}} {
		if *d.rules == nil {
			continue
		}
		rules := slices.Clone(**d.rules)
		*d.rules = &rules
		for i, r := range rules {
			if n, ok := c.add(r, limit); !ok {
				rules[i] = r.failClosed()
				closed = append(closed, RulePosition{d.direction, i, n})
			}
		}
	}
	return p, closed
}
