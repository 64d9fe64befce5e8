package enforce

import (
	"context"
	"net/netip"

	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/ruleset"
)

// Names maintains the kernel's sets of IPs that domain names resolve to.
type Names interface {
	// Listen sets the pods whose policies name domains. It is called after each write, before the callers of Await
	// return.
	Listen(map[netip.Addr]compile.Listener)
	// Restore writes the learned IPs again to the sets for which lost returns true.
	Restore(ctx context.Context, lost func(set string) bool)
}

// createdLearnedSets returns a predicate for the learned DNS sets that a transaction creates, or nil if it creates
// none.
func createdLearnedSets(t ruleset.Transaction) func(string) bool {
	names := map[string]bool{}
	for _, spec := range t.AddSets {
		if spec.Learned {
			names[spec.Name] = true
		}
	}
	if len(names) == 0 {
		return nil
	}
	return func(set string) bool { return names[set] }
}

// allSets returns a predicate that matches every set. After a resync any set may have lost its learned elements,
// because Read does not return them.
func allSets(ruleset.Transaction) func(string) bool { return func(string) bool { return true } }
