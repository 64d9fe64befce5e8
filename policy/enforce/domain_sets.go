package enforce

import (
	"context"
	"net/netip"

	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/ruleset"
)

// Names keeps in the kernel what domain names stand for.
type Names interface {
	// Listen takes the pods whose policies name domains. It is called after each write, before those who wait for it.
	Listen(map[netip.Addr]compile.Listener)
	// Restore writes again what was learned, in the sets that may have lost it.
	Restore(ctx context.Context, lost func(set string) bool)
}

// made returns the sets that a transaction makes for what pods are answered, or nil if it makes none.
func made(t ruleset.Transaction) func(string) bool {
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

// every set may have lost what it held, when somebody else was at the table: what is learned is not read.
func every(ruleset.Transaction) func(string) bool { return func(string) bool { return true } }
