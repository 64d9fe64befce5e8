package compiletest

import (
	"fmt"

	"github.com/kithnet/kith/policy/ruleset"
)

// MemoryTable is a sim.Table backed by a complete ruleset in memory.
type MemoryTable ruleset.Ruleset

// BaseChains returns the chains that have a hook.
func (t MemoryTable) BaseChains() []ruleset.ChainSpec {
	var out []ruleset.ChainSpec
	for _, c := range t.Chains {
		if c.Hook != nil {
			out = append(out, c.ChainSpec)
		}
	}
	return out
}

// Rules returns the rules of a chain.
func (t MemoryTable) Rules(chain string) ([]ruleset.Rule, error) {
	c := t.Chains[chain]
	if c == nil {
		return nil, fmt.Errorf("there is no chain %s", chain)
	}
	return c.Rules, nil
}

// Set returns the spec of a set, or false if it does not exist.
func (t MemoryTable) Set(name string) (ruleset.SetSpec, bool) {
	s := t.Sets[name]
	if s == nil {
		return ruleset.SetSpec{}, false
	}
	return s.SetSpec, true
}

// Lookup looks a key up as the kernel does.
func (t MemoryTable) Lookup(set ruleset.SetSpec, key string) (ruleset.Value, bool, error) {
	elements := t.Sets[set.Name].Elements
	if !set.Interval {
		v, ok := elements[ruleset.Key{Low: key}]
		return v, ok, nil
	}
	for e, v := range elements {
		if intervalContains(set, e, key) {
			return v, true, nil
		}
	}
	return ruleset.Value{}, false, nil
}

// IsFull reports whether a dynamic set has reached its size limit.
func (t MemoryTable) IsFull(set string) bool {
	return len(t.Sets[set].Elements) >= ruleset.DynamicSetSize
}

// intervalContains reports whether key lies within the element e. Like the kernel, it compares each field separately.
func intervalContains(s ruleset.SetSpec, e ruleset.Key, key string) bool {
	if e.High == "" {
		return e.Low == key
	}
	at := 0
	for _, t := range s.Key {
		n := t.Size()
		if key[at:at+n] < e.Low[at:at+n] || key[at:at+n] > e.High[at:at+n] {
			return false
		}
		at += (n + 3) / 4 * 4
	}
	return at >= len(key) || len(s.Key) == 1
}
