package ruleset

import (
	"fmt"
	"slices"
)

// DescribeDrift describes the changes that another process made to the table and that t reverts, one line per object.
// have is the table as read from the kernel. own holds Kith's own pending changes, which are not drift, so the objects
// that it touches are left out.
func (t Transaction) DescribeDrift(have Ruleset, own Transaction) []string {
	switch {
	case len(have.Chains) == 0:
		return []string{"the whole table was deleted or switched off"}
	case t.Replace:
		return []string{"chains or sets were recreated with a different type"}
	}
	var out []string
	report := func(object, format string, args ...any) {
		if !own.touches(object) {
			out = append(out, fmt.Sprintf(format, args...))
		}
	}
	recreated := map[string]bool{}
	for _, c := range t.AddChains {
		recreated[c.Name] = true
		report(c.Name, "chain %s was deleted", c.Name)
	}
	for _, name := range t.DeleteChains {
		report(name, "chain %s was added", name)
	}
	for _, c := range t.SetRules {
		if !recreated[c.Name] {
			report(c.Name, "the rules of chain %s were changed", c.Name)
		}
	}
	for _, s := range t.AddSets {
		recreated[s.Name] = true
		report(s.Name, "%s %s was deleted", s.nftKeyword(), s.Name)
	}
	for _, name := range t.DeleteSets {
		report(name, "set %s was added", name)
	}
	return append(out, t.describeElementDrift(own, recreated)...)
}

// touches reports whether the transaction adds, modifies or deletes the named chain or set.
func (t Transaction) touches(object string) bool {
	ofChain := func(c Chain) bool { return c.Name == object }
	return slices.Contains(t.DeleteChains, object) || slices.Contains(t.DeleteSets, object) || slices.ContainsFunc(t.SetRules, ofChain) ||
		slices.ContainsFunc(t.AddChains, func(c ChainSpec) bool { return c.Name == object }) ||
		slices.ContainsFunc(t.AddSets, func(s SetSpec) bool { return s.Name == object })
}

// describeElementDrift describes the set elements that another process added, deleted or replaced, and that t repairs.
// It skips elements that the pending transaction own changes, and elements that are missing only because their set,
// listed in recreated, was deleted.
func (t Transaction) describeElementDrift(own Transaction, recreated map[string]bool) []string {
	type elementID struct {
		set string
		key Key
	}
	ours, deleted := map[elementID]bool{}, map[elementID]bool{}
	for _, changes := range [][]ElementChange{own.AddElements, own.DeleteElements} {
		for _, e := range changes {
			ours[elementID{e.Set, e.Key}] = true
		}
	}
	for _, e := range t.DeleteElements {
		deleted[elementID{e.Set, e.Key}] = true
	}
	var out []string
	report := func(e ElementChange, what string) {
		if spec := SpecOf(e.Set); len(spec.Key) > 0 && !ours[elementID{e.Set, e.Key}] {
			out = append(out, fmt.Sprintf("element %s of %s %s %s", spec.formatElement(e.Key, e.Value), spec.nftKeyword(), e.Set, what))
		}
	}
	added := map[elementID]bool{}
	for _, e := range t.AddElements {
		added[elementID{e.Set, e.Key}] = true
		if !deleted[elementID{e.Set, e.Key}] && !recreated[e.Set] {
			report(e, "was deleted")
		}
	}
	for _, e := range t.DeleteElements {
		if added[elementID{e.Set, e.Key}] {
			report(e, "replaced another")
			continue
		}
		report(e, "was added")
	}
	return out
}
