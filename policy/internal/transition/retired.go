package transition

import (
	"cmp"
	"maps"
	"slices"

	"github.com/kithnet/kith/policy/ruleset"
)

// elementID identifies an element of a set.
type elementID struct {
	set string
	key ruleset.Key
}

func elementIDOf(e ruleset.ElementChange) elementID { return elementID{e.Set, e.Key} }

// retiredObjects holds the objects that the ruleset no longer contains, but that stay in the kernel because packets in
// flight may still use them. Each object maps to the sequence number (Epoch) of the update that removed it.
type retiredObjects struct {
	chains, sets map[string]Epoch
	elements     map[elementID]Epoch
}

func newRetiredObjects() retiredObjects {
	return retiredObjects{chains: map[string]Epoch{}, sets: map[string]Epoch{}, elements: map[elementID]Epoch{}}
}

func (r retiredObjects) empty() bool { return len(r.chains)+len(r.sets)+len(r.elements) == 0 }

// add retires the objects that tx deletes.
func (r retiredObjects) add(tx ruleset.Transaction, epoch Epoch) {
	for _, name := range tx.DeleteChains {
		r.chains[name] = epoch
	}
	for _, name := range tx.DeleteSets {
		r.sets[name] = epoch
	}
	for _, e := range tx.DeleteElements {
		r.elements[elementIDOf(e)] = epoch
	}
}

// revive cancels the deletion of the objects that tx adds.
func (r retiredObjects) revive(tx ruleset.Transaction) {
	for _, spec := range tx.AddChains {
		delete(r.chains, spec.Name)
	}
	for _, spec := range tx.AddSets {
		delete(r.sets, spec.Name)
	}
	for _, e := range tx.AddElements {
		delete(r.elements, elementIDOf(e))
	}
}

// takeUpTo removes the objects retired in or before an epoch, and returns the transaction that deletes them.
func (r retiredObjects) takeUpTo(upTo Epoch) ruleset.Transaction {
	tx := ruleset.Transaction{DeleteChains: takeRetiredUpTo(r.chains, upTo), DeleteSets: takeRetiredUpTo(r.sets, upTo)}
	slices.Sort(tx.DeleteChains)
	slices.Sort(tx.DeleteSets)
	for _, id := range takeRetiredUpTo(r.elements, upTo) {
		if _, withSet := slices.BinarySearch(tx.DeleteSets, id.set); !withSet {
			tx.DeleteElements = append(tx.DeleteElements, ruleset.ElementChange{Set: id.set, Key: id.key})
		}
	}
	slices.SortFunc(tx.DeleteElements, compareElements)
	return tx
}

func takeRetiredUpTo[K comparable](objects map[K]Epoch, upTo Epoch) []K {
	var due []K
	maps.DeleteFunc(objects, func(k K, retiredAt Epoch) bool {
		if retiredAt <= upTo {
			due = append(due, k)
		}
		return retiredAt <= upTo
	})
	return due
}

// compareElements orders elements by set and then by key. Keeping a set's elements together lets them share netlink
// messages.
func compareElements(a, b ruleset.ElementChange) int {
	return cmp.Or(cmp.Compare(a.Set, b.Set), a.Key.Compare(b.Key))
}
