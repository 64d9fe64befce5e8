package convert

import (
	"net/netip"
	"slices"

	"go4.org/netipx"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/selection"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// This file compares selectors and rules. The comparisons are conservative: in doubt, two sets may overlap, and neither
// contains the other.

// implies reports whether everything that a selects is also selected by b.
func implies(a, b labels.Selector) bool {
	return !slices.ContainsFunc(requirements(b), func(r labels.Requirement) bool {
		return !slices.ContainsFunc(requirements(a), func(q labels.Requirement) bool {
			return q.Equal(r) || q.Key() == r.Key() && listsValues(q) && !slices.ContainsFunc(q.ValuesUnsorted(), func(value string) bool {
				return !r.Matches(labels.Set{r.Key(): value})
			})
		})
	})
}

// listsValues reports whether r requires its label to have one of its values.
func listsValues(r labels.Requirement) bool {
	return r.Operator() == selection.In || r.Operator() == selection.Equals || r.Operator() == selection.DoubleEquals
}

func intersect(a, b labels.Selector) labels.Selector {
	for _, r := range requirements(b) {
		if !implies(a, labels.NewSelector().Add(r)) {
			a = a.Add(r)
		}
	}
	return a
}

func areDisjoint(a, b labels.Selector) bool {
	excludes := func(q, r labels.Requirement) bool {
		return q.Key() == r.Key() && listsValues(q) && !slices.ContainsFunc(q.ValuesUnsorted(), func(value string) bool {
			return r.Matches(labels.Set{r.Key(): value})
		})
	}
	return slices.ContainsFunc(requirements(a), func(q labels.Requirement) bool {
		return slices.ContainsFunc(requirements(b), func(r labels.Requirement) bool { return excludes(q, r) || excludes(r, q) })
	})
}

// contains reports whether p selects every pod that q selects.
func (p podSelector) contains(q podSelector) bool {
	namespaces := slices.DeleteFunc(slices.Clone(requirements(p.namespaces)), func(r labels.Requirement) bool {
		return r.Key() == identity.NameLabel && r.Operator() == selection.Exists // true for every namespace
	})
	return implies(q.labels, p.labels) && implies(q.namespaces, labels.NewSelector().Add(namespaces...))
}

// mayOverlap reports whether a pod might match both selectors.
func (p podSelector) mayOverlap(q podSelector) bool {
	return !areDisjoint(p.namespaces, q.namespaces) && !areDisjoint(p.labels, q.labels)
}

// mayShareSubjects reports whether both sections might apply to the same pod and direction. A policy whose namespace is
// assumed may end up in any namespace.
func (s ruleSection) mayShareSubjects(t ruleSection) bool {
	switch a, b := s.origin.input, t.origin.input; {
	case s.direction != t.direction:
		return false
	case a.namespaceAssumed || b.namespaceAssumed:
		return !areDisjoint(s.subject.labels, t.subject.labels)
	case a.namespace != "" && b.namespace != "" && a.namespace != b.namespace:
		return false
	}
	return s.subject.mayOverlap(t.subject)
}

// coversPortsOf reports whether r matches every port that q matches.
func (r parsedRule) coversPortsOf(q parsedRule) bool {
	return r.AllPorts || !q.AllPorts && !slices.ContainsFunc(q.Ports, func(b policy.Port) bool {
		return !slices.ContainsFunc(r.Ports, func(a policy.Port) bool {
			return a.Protocol == b.Protocol && a.Name == b.Name && a.First <= b.First && b.Last <= a.Last
		})
	})
}

// mayShareTraffic reports whether a connection of a pod might match both rules.
func (o Options) mayShareTraffic(r, q parsedRule) bool {
	ports := r.AllPorts || q.AllPorts || anyPair(r.Ports, q.Ports, func(a, b policy.Port) bool {
		return isNamedPort(a) || isNamedPort(b) || a.Protocol == b.Protocol && a.First <= b.Last && b.First <= a.Last
	})
	if !ports || len(r.Peers) == 0 || len(q.Peers) == 0 {
		return ports
	}
	return anyPair(r.Peers, q.Peers, func(a, b policy.Peer) bool {
		switch {
		case a.SelectsPods() && b.SelectsPods() && (r.origin.input.namespaceAssumed || q.origin.input.namespaceAssumed):
			return !areDisjoint(a.Pods, b.Pods)
		case a.SelectsPods() && b.SelectsPods():
			return podSelector{a.Namespaces, a.Pods}.mayOverlap(podSelector{b.Namespaces, b.Pods})
		case a.Block != nil && b.Block != nil:
			return a.Block.CIDR.Overlaps(b.Block.CIDR)
		case a.Block != nil && b.SelectsPods(), b.Block != nil && a.SelectsPods():
			return o.podsInBlocks([]policy.Peer{a, b}) != noPods
		}
		return true
	})
}

func anyPair[T any](left, right []T, test func(a, b T) bool) bool {
	return slices.ContainsFunc(left, func(a T) bool { return slices.ContainsFunc(right, func(b T) bool { return test(a, b) }) })
}

// podCoverage is the part of the cluster's pod ranges that some ipBlocks contain.
type podCoverage uint8

const (
	noPods   podCoverage = iota
	somePods             // also if the pod ranges are unknown
	everyPod
)

// podsInBlocks returns how much of the pod ranges the ipBlocks among peers contain.
func (o Options) podsInBlocks(peers []policy.Peer) podCoverage {
	var builder netipx.IPSetBuilder
	for _, p := range expandExcepts(peers) {
		if p.Block != nil {
			builder.AddPrefix(p.Block.CIDR)
		}
	}
	blocks, _ := builder.IPSet() // fails only for invalid prefixes
	ranges := o.Pods
	if len(ranges) == 0 {
		ranges = allNetworks()
	}
	switch {
	case !slices.ContainsFunc(ranges, blocks.OverlapsPrefix):
		return noPods
	case slices.ContainsFunc(ranges, func(p netip.Prefix) bool { return !blocks.ContainsPrefix(p) }):
		return somePods
	}
	return everyPod
}
