package transition

import (
	"slices"

	"github.com/kithnet/kith/policy/ruleset"
)

// objectKind distinguishes chains from sets, which have separate namespaces.
type objectKind uint8

const (
	chainKind objectKind = iota
	setKind
)

// objectID identifies a chain or a set.
type objectID struct {
	kind objectKind
	name string
}

// referenceOf returns the chain or set that an expression refers to, and a function that returns the expression with
// another name.
func referenceOf(e ruleset.Expr) (target objectID, rename func(string) ruleset.Expr) {
	switch e := e.(type) {
	case ruleset.Lookup:
		return objectID{setKind, e.Set}, func(name string) ruleset.Expr { e.Set = name; return e }
	case ruleset.Update:
		return objectID{setKind, e.Set}, func(name string) ruleset.Expr { e.Set = name; return e }
	case ruleset.VerdictMap:
		return objectID{setKind, e.Map}, func(name string) ruleset.Expr { e.Map = name; return e }
	case ruleset.SetPriorityFromMap:
		return objectID{setKind, e.Map}, func(name string) ruleset.Expr { e.Map = name; return e }
	case ruleset.Verdict:
		return objectID{chainKind, e.Chain}, func(name string) ruleset.Expr { e.Chain = name; return e }
	}
	return objectID{}, nil
}

// eachReference calls visit for each reference in r: from a chain's rules to sets and chains, and from a verdict map to
// chains.
func eachReference(r ruleset.Ruleset, visit func(from, to objectID)) {
	for name, chain := range r.Chains {
		for _, rule := range chain.Rules {
			for _, e := range rule.Exprs {
				if target, _ := referenceOf(e); target.name != "" {
					visit(objectID{chainKind, name}, target)
				}
			}
		}
	}
	for name, set := range r.Sets {
		if set.Data == ruleset.TypeVerdict {
			for _, value := range set.Elements {
				visit(objectID{setKind, name}, objectID{chainKind, value.Verdict.Chain})
			}
		}
	}
}

// redirectRules returns a copy of the rules in which each reference to a chain or set is replaced by the name that
// nameOf returns for it.
func redirectRules(rules []ruleset.Rule, nameOf func(objectID) string) []ruleset.Rule {
	rules = slices.Clone(rules)
	for i := range rules {
		rules[i].Exprs = slices.Clone(rules[i].Exprs)
		for j, e := range rules[i].Exprs {
			if target, rename := referenceOf(e); target.name != "" {
				rules[i].Exprs[j] = rename(nameOf(target))
			}
		}
	}
	return rules
}

// withDependents returns the given objects and all objects of r that refer to one of them, directly or indirectly.
func withDependents(r ruleset.Ruleset, roots []objectID) map[objectID]bool {
	users := map[objectID][]objectID{}
	eachReference(r, func(from, to objectID) { users[to] = append(users[to], from) })
	return transitiveClosure(roots, users)
}

// reachableObjects returns the objects of r that a packet can reach from a base chain.
func reachableObjects(r ruleset.Ruleset) map[objectID]bool {
	var bases []objectID
	for name, chain := range r.Chains {
		if chain.Hook != nil {
			bases = append(bases, objectID{chainKind, name})
		}
	}
	targets := map[objectID][]objectID{}
	eachReference(r, func(from, to objectID) { targets[from] = append(targets[from], to) })
	return transitiveClosure(bases, targets)
}

func transitiveClosure(start []objectID, edges map[objectID][]objectID) map[objectID]bool {
	found := map[objectID]bool{}
	for queue := slices.Clone(start); len(queue) > 0; queue = queue[1:] {
		if !found[queue[0]] {
			found[queue[0]] = true
			queue = append(queue, edges[queue[0]]...)
		}
	}
	return found
}
