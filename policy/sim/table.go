package sim

import (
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
