package ruleset

import (
	"fmt"
	"slices"
)

// Undone describes, one line per object, the changes that another process made to the table. have is the table as read
// from the kernel, and t is the transaction that repairs it. Objects that own changes are omitted: own holds Kith's
// pending changes, which are not drift.
func (t Transaction) Undone(have Ruleset, own Transaction) []string {
	switch {
	case len(have.Chains) == 0:
		return []string{"the whole table was deleted or switched off"}
	case t.Replace:
		return []string{"chains or sets were recreated with a different type"}
	}
	var out []string
	say := func(object, format string, args ...any) {
		if !own.writes(object) {
			out = append(out, fmt.Sprintf(format, args...))
		}
	}
	fresh := map[string]bool{}
	for _, c := range t.AddChains {
		fresh[c.Name] = true
		say(c.Name, "chain %s was deleted", c.Name)
	}
	for _, name := range t.DeleteChains {
		say(name, "chain %s was added", name)
	}
	for _, c := range t.SetRules {
		if !fresh[c.Name] {
			say(c.Name, "the rules of chain %s were changed", c.Name)
		}
	}
	for _, s := range t.AddSets {
		fresh[s.Name] = true
		say(s.Name, "%s %s was deleted", s.kind(), s.Name)
	}
	for _, name := range t.DeleteSets {
		say(name, "set %s was added", name)
	}
	return append(out, t.undoneElements(own, fresh)...)
}

// touches reports whether the transaction adds, modifies or deletes the named chain or set.
func (t Transaction) writes(object string) bool {
	ofChain := func(c Chain) bool { return c.Name == object }
	return slices.Contains(t.DeleteChains, object) || slices.Contains(t.DeleteSets, object) || slices.ContainsFunc(t.SetRules, ofChain) ||
		slices.ContainsFunc(t.AddChains, func(c ChainSpec) bool { return c.Name == object }) ||
		slices.ContainsFunc(t.AddSets, func(s SetSpec) bool { return s.Name == object })
}

// describeElementDrift implements Undone for set elements. It skips elements that are missing because their whole set,
// listed in recreated, was deleted.
func (t Transaction) undoneElements(own Transaction, fresh map[string]bool) []string {
	type place struct {
		set string
		key Key
	}
	ours, deleted := map[place]bool{}, map[place]bool{}
	for _, changes := range [][]ElementChange{own.AddElements, own.DeleteElements} {
		for _, e := range changes {
			ours[place{e.Set, e.Key}] = true
		}
	}
	for _, e := range t.DeleteElements {
		deleted[place{e.Set, e.Key}] = true
	}
	var out []string
	say := func(e ElementChange, what string) {
		if spec := SpecOf(e.Set); len(spec.Key) > 0 && !ours[place{e.Set, e.Key}] {
			out = append(out, fmt.Sprintf("element %s of %s %s %s", spec.element(e.Key, e.Value), spec.kind(), e.Set, what))
		}
	}
	added := map[place]bool{}
	for _, e := range t.AddElements {
		added[place{e.Set, e.Key}] = true
		if !deleted[place{e.Set, e.Key}] && !fresh[e.Set] {
			say(e, "was deleted")
		}
	}
	for _, e := range t.DeleteElements {
		if added[place{e.Set, e.Key}] {
			say(e, "replaced another")
			continue
		}
		say(e, "was added")
	}
	return out
}
