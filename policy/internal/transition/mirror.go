package transition

import (
	"encoding/binary"
	"maps"

	"github.com/kithnet/kith/policy/ruleset"
)

// tableMirror is an in-memory copy of the kernel's table, with reference counts for identity numbers.
type tableMirror struct {
	ruleset.Ruleset
	matchCounts map[uint32]int // number of set elements that match each identity number
	ipCounts    map[uint32]int // number of IPs that map to each identity number
}

// newTableMirror returns a mirror that is initialized with a copy of r.
func newTableMirror(r ruleset.Ruleset) tableMirror {
	m := tableMirror{matchCounts: map[uint32]int{}, ipCounts: map[uint32]int{}}
	m.Sets, m.Chains = make(map[string]*ruleset.Set, len(r.Sets)), make(map[string]*ruleset.Chain, len(r.Chains))
	maps.Copy(m.Chains, r.Chains)
	for name, set := range r.Sets {
		m.Sets[name] = &ruleset.Set{SetSpec: set.SetSpec, Elements: make(map[ruleset.Key]ruleset.Value, len(set.Elements))}
		for key, value := range set.Elements {
			m.putElement(m.Sets[name], key, value)
		}
	}
	return m
}

// apply applies tx to the mirror. It silently skips changes that the kernel would reject: in that case the real write
// fails, and the caller discards the mirror anyway.
func (m tableMirror) apply(tx ruleset.Transaction) {
	for _, spec := range tx.AddSets {
		if m.Sets[spec.Name] == nil {
			m.Sets[spec.Name] = &ruleset.Set{SetSpec: spec, Elements: map[ruleset.Key]ruleset.Value{}}
		}
	}
	for _, spec := range tx.AddChains {
		if m.Chains[spec.Name] == nil {
			m.Chains[spec.Name] = &ruleset.Chain{ChainSpec: spec}
		}
	}
	for _, e := range tx.DeleteElements {
		if set := m.Sets[e.Set]; set != nil {
			m.removeElement(set, e.Key)
		}
	}
	for _, e := range tx.AddElements {
		if set := m.Sets[e.Set]; set != nil {
			m.putElement(set, e.Key, e.Value)
		}
	}
	for _, c := range tx.SetRules {
		if old := m.Chains[c.Name]; old != nil {
			m.Chains[c.Name] = &ruleset.Chain{ChainSpec: old.ChainSpec, Rules: c.Rules}
		}
	}
	for _, name := range tx.DeleteChains {
		delete(m.Chains, name)
	}
	for _, name := range tx.DeleteSets {
		m.deleteSet(name)
	}
}

func (m tableMirror) deleteSet(name string) {
	if set := m.Sets[name]; set != nil {
		for key, value := range set.Elements {
			m.adjustRefCount(set.SetSpec, key, value, -1)
		}
		delete(m.Sets, name)
	}
}

func (m tableMirror) putElement(set *ruleset.Set, key ruleset.Key, value ruleset.Value) {
	m.removeElement(set, key)
	set.Elements[key] = value
	m.adjustRefCount(set.SetSpec, key, value, 1)
}

func (m tableMirror) removeElement(set *ruleset.Set, key ruleset.Key) {
	if value, ok := set.Elements[key]; ok {
		delete(set.Elements, key)
		m.adjustRefCount(set.SetSpec, key, value, -1)
	}
}

func (m tableMirror) adjustRefCount(set ruleset.SetSpec, key ruleset.Key, value ruleset.Value, delta int) {
	counts, number := m.ipCounts, value.Priority
	switch {
	case isIdentitySet(set):
		counts, number = m.matchCounts, identityNumberOf(key)
	case !isIdentityMap(set):
		return
	}
	if counts[number] += delta; counts[number] == 0 {
		delete(counts, number)
	}
}

// isBaseChain reports whether the table has a base chain of that name.
func (m tableMirror) isBaseChain(name string) bool {
	return m.Chains[name] != nil && m.Chains[name].Hook != nil
}

// isIdentityMap reports whether a set maps IPs to identity numbers.
func isIdentityMap(set ruleset.SetSpec) bool { return set.Data == ruleset.TypeClassID }

// isIdentitySet reports whether the keys of a set start with an identity number.
func isIdentitySet(set ruleset.SetSpec) bool {
	return len(set.Key) > 0 && set.Key[0] == ruleset.TypeClassID
}

// identityNumberOf returns the identity number with which a key starts.
func identityNumberOf(key ruleset.Key) uint32 {
	var number [4]byte
	copy(number[:], key.Low)
	return binary.BigEndian.Uint32(number[:])
}
