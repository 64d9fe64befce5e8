package ruleset

import (
	"cmp"
	"reflect"
	"slices"
)

// Diff returns the transaction that turns have into want. The kernel cannot change a set's type or a base chain's hook
// in place, so if either differs, the transaction has Replace set and creates all of want.
func Diff(have, want Ruleset) Transaction {
	if needsTableReplacement(have, want) {
		t := Diff(Ruleset{}, want)
		t.Replace = true
		return t
	}
	var t Transaction
	for name, is := range want.Sets {
		was := have.Sets[name]
		if was == nil {
			was = &Set{}
			t.AddSets = append(t.AddSets, is.SetSpec)
		}
		t.diffElements(name, was.Elements, is.Elements)
	}
	for name := range have.Sets {
		if want.Sets[name] == nil {
			t.DeleteSets = append(t.DeleteSets, name)
		}
	}
	for name, is := range want.Chains {
		t.diffChain(name, have.Chains[name], is)
	}
	for name, was := range have.Chains {
		if want.Chains[name] == nil {
			t.diffChain(name, was, nil)
		}
	}
	t.sort()
	return t
}

func (t *Transaction) diffElements(set string, was, is map[Key]Value) {
	for k, v := range is {
		old, had := was[k]
		t.diffElement(ElementChange{Set: set, Key: k}, elementState{had, old}, elementState{true, v})
	}
	for k, v := range was {
		if _, has := is[k]; !has {
			t.diffElement(ElementChange{Set: set, Key: k}, elementState{true, v}, elementState{})
		}
	}
}

// needsTableReplacement reports whether a set's type or a chain's hook differs between have and want.
func needsTableReplacement(have, want Ruleset) bool {
	for name, is := range want.Sets {
		if was := have.Sets[name]; was != nil && !reflect.DeepEqual(was.SetSpec, is.SetSpec) {
			return true
		}
	}
	for name, is := range want.Chains {
		if was := have.Chains[name]; was != nil && !reflect.DeepEqual(was.Hook, is.Hook) {
			return true
		}
	}
	return false
}

// elementState records whether a set element exists in one ruleset, and its value.
type elementState struct {
	exists bool
	value  Value
}

// diffChain adds the operations that turn oldChain into newChain. Either may be nil. If any rule differs, all rules of
// the chain are replaced.
func (t *Transaction) diffChain(name string, oldChain, newChain *Chain) {
	switch {
	case newChain == nil && oldChain != nil:
		t.DeleteChains = append(t.DeleteChains, name)
	case newChain != nil && oldChain == nil:
		t.AddChains = append(t.AddChains, newChain.ChainSpec)
		if len(newChain.Rules) > 0 {
			t.SetRules = append(t.SetRules, *newChain)
		}
	case newChain != nil && !sameRules(oldChain.Rules, newChain.Rules):
		t.SetRules = append(t.SetRules, *newChain)
	}
}

func sameRules(a, b []Rule) bool {
	return len(a) == 0 && len(b) == 0 || reflect.DeepEqual(a, b)
}

func (t *Transaction) diffElement(c ElementChange, was, is elementState) {
	if was == is {
		return
	}
	if was.exists {
		c.Value = was.value
		t.DeleteElements = append(t.DeleteElements, c)
	}
	if is.exists {
		c.Value = is.value
		t.AddElements = append(t.AddElements, c)
	}
}

func (t *Transaction) sort() {
	slices.SortFunc(t.AddSets, func(a, b SetSpec) int { return cmp.Compare(a.Name, b.Name) })
	slices.SortFunc(t.AddChains, func(a, b ChainSpec) int { return cmp.Compare(a.Name, b.Name) })
	slices.SortFunc(t.DeleteElements, compareElements)
	slices.SortFunc(t.AddElements, compareElements)
	slices.SortFunc(t.SetRules, func(a, b Chain) int { return cmp.Compare(a.Name, b.Name) })
	slices.Sort(t.DeleteChains)
	slices.Sort(t.DeleteSets)
}

// compareElements orders changes by set and key, except that the elements which unblock a pod's interface come last, so
// that the pod's policies are written first.
func compareElements(a, b ElementChange) int {
	if a.UnblocksPod() != b.UnblocksPod() {
		if a.UnblocksPod() {
			return 1
		}
		return -1
	}
	if a.Set != b.Set {
		return cmp.Compare(a.Set, b.Set)
	}
	return a.Key.Compare(b.Key)
}

// Compare orders keys by their lower bound, and then by their upper bound.
func (k Key) Compare(o Key) int {
	if c := cmp.Compare(k.Low, o.Low); c != 0 {
		return c
	}
	return cmp.Compare(k.High, o.High)
}
