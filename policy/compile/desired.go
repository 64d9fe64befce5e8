package compile

import (
	"maps"

	"github.com/kithnet/kith/policy/ruleset"
)

// desiredRuleset is the ruleset being built. It remembers the state at the last commit of every object modified since,
// so that commit needs to compare only those.
type desired struct {
	ruleset  ruleset.Ruleset
	sets     map[string]*ruleset.SetSpec               // modified sets as of the last commit; nil for a new one
	chains   map[string]*ruleset.Chain                 // modified chains as of the last commit; nil for a new one
	elements map[string]map[ruleset.Key]*ruleset.Value // modified elements as of the last commit; nil for a new one
	size     int                                       // total number of elements in all sets
}

func newDesired() *desired {
	w := &desired{ruleset: emptyRuleset()}
	w.forget()
	return w
}

func emptyRuleset() ruleset.Ruleset {
	return ruleset.Ruleset{Sets: map[string]*ruleset.Set{}, Chains: map[string]*ruleset.Chain{}}
}

func emptySet(s ruleset.SetSpec) *ruleset.Set {
	return &ruleset.Set{SetSpec: s, Elements: map[ruleset.Key]ruleset.Value{}}
}

func (w *desired) forget() {
	w.sets, w.chains, w.elements = map[string]*ruleset.SetSpec{}, map[string]*ruleset.Chain{}, map[string]map[ruleset.Key]*ruleset.Value{}
}

// putSet creates a set unless it exists.
func (w *desired) putSet(s ruleset.SetSpec) {
	if w.ruleset.Sets[s.Name] != nil {
		return
	}
	if _, noted := w.sets[s.Name]; !noted {
		w.sets[s.Name] = nil
	}
	w.ruleset.Sets[s.Name] = emptySet(s)
}

func (w *desired) deleteSet(name string) {
	s := w.ruleset.Sets[name]
	if s == nil {
		return
	}
	for k := range s.Elements {
		w.delete(name, k)
	}
	if _, noted := w.sets[name]; !noted {
		w.sets[name] = &s.SetSpec
	}
	delete(w.ruleset.Sets, name)
}

func (w *desired) putChain(c ruleset.Chain) {
	w.noteChain(c.Name)
	w.ruleset.Chains[c.Name] = &c
}

func (w *desired) deleteChain(name string) {
	w.noteChain(name)
	delete(w.ruleset.Chains, name)
}

func (w *desired) noteChain(name string) {
	if _, noted := w.chains[name]; !noted {
		w.chains[name] = w.ruleset.Chains[name]
	}
}

// putElement adds an element to a set, or changes its value.
func (w *desired) put(set string, k ruleset.Key, v ruleset.Value) {
	s := w.ruleset.Sets[set]
	old, had := s.Elements[k]
	if had && old == v {
		return
	}
	w.note(set, k)
	s.Elements[k] = v
	if !had {
		w.size++
	}
}

func (w *desired) delete(set string, k ruleset.Key) {
	s := w.ruleset.Sets[set]
	if s == nil {
		return
	}
	if _, had := s.Elements[k]; !had {
		return
	}
	w.note(set, k)
	delete(s.Elements, k)
	w.size--
}

// saveOldElement records an element's state before its first modification since the last commit.
func (w *desired) note(set string, k ruleset.Key) {
	m := w.elements[set]
	if m == nil {
		m = map[ruleset.Key]*ruleset.Value{}
		w.elements[set] = m
	}
	if _, noted := m[k]; noted {
		return
	}
	m[k] = nil
	if old, had := w.ruleset.Sets[set].Elements[k]; had {
		m[k] = &old
	}
}

// replaceElements makes keys the only elements of a set.
func (w *desired) fill(set string, keys []ruleset.Key) {
	keep := make(map[ruleset.Key]struct{}, len(keys))
	for _, k := range keys {
		keep[k] = struct{}{}
		w.put(set, k, ruleset.Value{})
	}
	for k := range w.ruleset.Sets[set].Elements {
		if _, ok := keep[k]; !ok {
			w.delete(set, k)
		}
	}
}

// commit returns the transaction for all changes since the previous commit.
func (w *desired) commit() ruleset.Transaction {
	was, is := emptyRuleset(), emptyRuleset()
	for name, old := range w.chains {
		if old != nil {
			was.Chains[name] = old
		}
		if c := w.ruleset.Chains[name]; c != nil {
			is.Chains[name] = c
		}
	}
	for name, old := range w.sets {
		if old != nil {
			was.Sets[name] = emptySet(*old)
		}
		if s := w.ruleset.Sets[name]; s != nil {
			is.Sets[name] = emptySet(s.SetSpec)
		}
	}
	for name, elements := range w.elements {
		s := w.ruleset.Sets[name]
		if s == nil {
			continue // deleting the set also deletes its elements
		}
		if is.Sets[name] == nil {
			was.Sets[name], is.Sets[name] = emptySet(s.SetSpec), emptySet(s.SetSpec)
		}
		for k, old := range elements {
			if old != nil {
				was.Sets[name].Elements[k] = *old
			}
			if v, has := s.Elements[k]; has {
				is.Sets[name].Elements[k] = v
			}
		}
	}
	w.forget()
	return ruleset.Diff(was, is)
}

func (w *desired) copy() ruleset.Ruleset {
	r := ruleset.Ruleset{Sets: make(map[string]*ruleset.Set, len(w.ruleset.Sets)), Chains: maps.Clone(w.ruleset.Chains)}
	for name, s := range w.ruleset.Sets {
		r.Sets[name] = &ruleset.Set{SetSpec: s.SetSpec, Elements: maps.Clone(s.Elements)}
	}
	return r
}
