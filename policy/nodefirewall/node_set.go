package nodefirewall

import (
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"
)

// NodeSet is the set of all possible nodes whose labels meet every one of some conditions.
type NodeSet []nodeCondition

// nodeCondition requires that one of the selectors matches a node or, if matches is false, that none does.
type nodeCondition struct {
	selectors []labels.Selector
	matches   bool
}

// String describes the nodes by their labels.
func (s NodeSet) String() string {
	var required, excluded []string
	for _, c := range s {
		var texts []string
		for _, selector := range c.selectors {
			texts = append(texts, selector.String())
		}
		switch texts = sortedSet(texts); {
		case !c.matches:
			excluded = append(excluded, texts...)
		case len(texts) > 1:
			required = append(required, "("+strings.Join(texts, " or ")+")")
		default:
			required = append(required, texts...)
		}
	}
	text := "all nodes"
	if len(required) > 0 {
		text = "nodes with " + strings.Join(required, " and ")
	}
	if len(excluded) > 0 {
		text += " except those with " + strings.Join(sortedSet(excluded), " or ")
	}
	return text
}

// maxSearchSteps limits the work of a labelSearch. The search is as hard as Boolean satisfiability.
const maxSearchSteps = 1 << 19

// labelSearch finds the labels of an example node for a NodeSet, by backtracking.
type labelSearch struct {
	// candidates has, for each label key, the possibilities that the selectors can distinguish: no such label, each
	// listed value, and another value.
	candidates map[string][]labels.Set
	steps      int
	gaveUp     bool
}

// literal is a requirement that must have the given result.
type literal struct {
	labels.Requirement
	result bool
}

// clause holds if all literals of one of its alternatives hold.
type clause [][]literal

func newLabelSearch(all []NodeFirewall) *labelSearch {
	const otherValue = "?" // not a valid label value, so no selector lists it
	values := map[string][]string{}
	for _, o := range all {
		requirements, _ := o.Selector.Requirements()
		for _, r := range requirements {
			values[r.Key()] = append(values[r.Key()], r.ValuesUnsorted()...)
		}
	}
	s := &labelSearch{candidates: map[string][]labels.Set{}}
	for key, listed := range values {
		s.candidates[key] = []labels.Set{{}, {key: otherValue}}
		for _, value := range sortedSet(listed) {
			s.candidates[key] = append(s.candidates[key], labels.Set{key: value})
		}
	}
	return s
}

func (s *labelSearch) giveUp() { s.gaveUp = true }

// example returns the labels of a node in the set. It returns nil if the set is empty, or if the search gave up.
func (s *labelSearch) example(set NodeSet) labels.Set {
	var clauses []clause
	for _, c := range set {
		var anyMatches clause
		for _, selector := range c.selectors {
			requirements, _ := selector.Requirements()
			var allHold []literal
			var oneFails clause
			for _, r := range requirements {
				allHold, oneFails = append(allHold, literal{r, true}), append(oneFails, []literal{{r, false}})
			}
			anyMatches = append(anyMatches, allHold)
			if !c.matches {
				clauses = append(clauses, oneFails)
			}
		}
		if c.matches {
			clauses = append(clauses, anyMatches)
		}
	}
	return s.satisfy(nil, clauses)
}

// satisfy returns labels for which all literals and clauses hold, or nil. It narrows s.candidates while it runs.
func (s *labelSearch) satisfy(literals []literal, clauses []clause) labels.Set {
	switch {
	case len(literals) > 0:
		l := literals[0]
		all := s.candidates[l.Key()]
		fitting := slices.DeleteFunc(slices.Clone(all), func(candidate labels.Set) bool { return l.Matches(candidate) != l.result })
		s.steps++
		if s.steps > maxSearchSteps {
			s.giveUp()
		}
		if len(fitting) == 0 || s.gaveUp {
			return nil
		}
		s.candidates[l.Key()] = fitting
		defer func() { s.candidates[l.Key()] = all }()
		return s.satisfy(literals[1:], clauses)
	case len(clauses) > 0:
		for _, alternative := range clauses[0] {
			if found := s.satisfy(alternative, clauses[1:]); found != nil {
				return found
			}
		}
		return nil
	}
	found := labels.Set{}
	for key, candidates := range s.candidates {
		if value, exists := candidates[0][key]; exists {
			found[key] = value
		}
	}
	return found
}
