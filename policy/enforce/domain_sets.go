package enforce

import (
	"context"
	"net/netip"

	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/ruleset"
)

// DNSTracker maintains the kernel's sets of IPs that domain names resolve to.
type DNSTracker interface {
	// SetClients sets the pods with FQDN rules, whose DNS responses must be inspected. It is called after each write of
	// the table, before the callers of Await return.
	SetClients(map[netip.Addr]compile.DNSClient)
	// Restore rewrites the IPs learned from DNS into each set for which lost returns true.
	Restore(ctx context.Context, lost func(set string) bool)
}

// createdDNSSets returns a predicate that matches the names of the dynamic DNS sets that a transaction creates, or nil
// if it creates no such set.
func createdDNSSets(t ruleset.Transaction) func(string) bool {
	names := map[string]bool{}
	for _, spec := range t.AddSets {
		if spec.Dynamic {
			names[spec.Name] = true
		}
	}
	if len(names) == 0 {
		return nil
	}
	return func(set string) bool { return names[set] }
}

// matchAllSets returns a predicate that matches every set name. It replaces createdDNSSets after a resync: Read does
// not return the IPs learned from DNS, so any set may have lost them unnoticed.
func matchAllSets(ruleset.Transaction) func(string) bool { return func(string) bool { return true } }
