package sim

import (
	"fmt"

	"github.com/kithnet/kith/policy/ruleset"
)

// Table gives the simulation access to the chains and sets of an nftables table.
type Table interface {
	// BaseChains returns the base chains of all hooks.
	BaseChains() []ruleset.ChainSpec
	// Rules returns the rules of a chain.
	Rules(chain string) ([]ruleset.Rule, error)
	// Set returns the spec of a set, or false if it does not exist.
	Set(name string) (ruleset.SetSpec, bool)
	// Lookup looks a key up in a set. In an interval set, it matches the interval that contains the key.
	Lookup(set ruleset.SetSpec, key string) (ruleset.Value, bool, error)
	// IsFull reports whether a dynamic set has reached its size limit.
	IsFull(set string) bool
}

// MemoryTable is a Table backed by a complete ruleset in memory.
type MemoryTable ruleset.Ruleset

// BaseChains returns the chains that have a hook.
func (w MemoryTable) BaseChains() []ruleset.ChainSpec {
	var out []ruleset.ChainSpec
	for _, c := range w.Chains {
		if c.Hook != nil {
			out = append(out, c.ChainSpec)
		}
	}
	return out
}

// Rules returns the rules of a chain.
func (w MemoryTable) Rules(chain string) ([]ruleset.Rule, error) {
	c := w.Chains[chain]
	if c == nil {
		return nil, fmt.Errorf("there is no chain %s", chain)
	}
	return c.Rules, nil
}

// Set returns the spec of a set, or false if it does not exist.
func (w MemoryTable) Set(name string) (ruleset.SetSpec, bool) {
	s := w.Sets[name]
	if s == nil {
		return ruleset.SetSpec{}, false
	}
	return s.SetSpec, true
}

// Lookup looks a key up as the kernel does.
func (w MemoryTable) Lookup(set ruleset.SetSpec, key string) (ruleset.Value, bool, error) {
	elements := w.Sets[set.Name].Elements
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
func (w MemoryTable) IsFull(set string) bool {
	return len(w.Sets[set].Elements) >= ruleset.DynamicSetSize
}
