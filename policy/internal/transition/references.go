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
type object struct {
	kind objectKind
	name string
}

// referenceOf returns the chain or set that an expression refers to, and a function that returns the expression with
// another name.
func reference(e ruleset.Expr) (target object, rename func(string) ruleset.Expr) {
	switch e := e.(type) {
	case ruleset.Lookup:
		return object{setKind, e.Set}, func(name string) ruleset.Expr { e.Set = name; return e }
	case ruleset.Update:
		return object{setKind, e.Set}, func(name string) ruleset.Expr { e.Set = name; return e }
	case ruleset.VerdictMap:
		return object{setKind, e.Map}, func(name string) ruleset.Expr { e.Map = name; return e }
	case ruleset.PriorityMap:
		return object{setKind, e.Map}, func(name string) ruleset.Expr { e.Map = name; return e }
	case ruleset.Verdict:
		return object{chainKind, e.Chain}, func(name string) ruleset.Expr { e.Chain = name; return e }
	}
	return object{}, nil
}

// eachReference calls visit for each reference in r: from a chain's rules to sets and chains, and from a verdict map to
// chains.
func eachReference(r ruleset.Ruleset, visit func(from, to object)) {
	for name, chain := range r.Chains {
		for _, rule := range chain.Rules {
			for _, e := range rule.Exprs {
				if target, _ := reference(e); target.name != "" {
					visit(object{chainKind, name}, target)
				}
			}
		}
	}
	for name, set := range r.Sets {
		if set.Data == ruleset.TypeVerdict {
			for _, value := range set.Elements {
				visit(object{setKind, name}, object{chainKind, value.Verdict.Chain})
			}
		}
	}
}

// redirectRules returns a copy of the rules in which each reference has the name that nameOf returns.
func redirect(rules []ruleset.Rule, nameOf func(object) string) []ruleset.Rule {
	rules = slices.Clone(rules)
	for i := range rules {
		rules[i].Exprs = slices.Clone(rules[i].Exprs)
		for j, e := range rules[i].Exprs {
			if target, rename := reference(e); target.name != "" {
				rules[i].Exprs[j] = rename(nameOf(target))
			}
		}
	}
	return rules
}

// dependents returns the given objects and all objects of r that refer to one of them, directly or indirectly.
func dependents(r ruleset.Ruleset, of []object) map[object]bool {
	users := map[object][]object{}
	eachReference(r, func(from, to object) { users[to] = append(users[to], from) })
	return closure(of, users)
}

// reachable returns the objects of r that a packet can reach from a base chain.
func reachable(r ruleset.Ruleset) map[object]bool {
	var bases []object
	for name, chain := range r.Chains {
		if chain.Hook != nil {
			bases = append(bases, object{chainKind, name})
		}
	}
	targets := map[object][]object{}
	eachReference(r, func(from, to object) { targets[from] = append(targets[from], to) })
	return closure(bases, targets)
}

func closure(start []object, edges map[object][]object) map[object]bool {
	found := map[object]bool{}
	for queue := slices.Clone(start); len(queue) > 0; queue = queue[1:] {
		if !found[queue[0]] {
			found[queue[0]] = true
			queue = append(queue, edges[queue[0]]...)
		}
	}
	return found
}
