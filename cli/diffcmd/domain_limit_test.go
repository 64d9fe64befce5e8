package diffcmd

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/policy"
)

// TestUpdatedPolicyKeepsItsShareOfDomains checks that a policy keeps its age when a manifest replaces it, so that the
// preview closes the same rule of a newer policy as the agents would.
func TestUpdatedPolicyKeepsItsShareOfDomains(t *testing.T) {
	withNames := func(name string, created time.Time, n int) policy.Policy {
		rules := policy.Rules{{Peers: []policy.Peer{{Domains: make([]policy.Domain, n)}}, AllPorts: true}}
		return policy.Policy{Namespace: "shop", Name: name, Created: created, Egress: &rules}
	}
	before := policy.Cluster{Policies: []policy.Policy{withNames("older", time.Unix(1, 0), 1), withNames("newer", time.Unix(2, 0), 1)}}
	after := applyPolicies(before, policy.Cluster{Policies: []policy.Policy{withNames("older", time.Time{}, policy.MaxNamespaceDomains)}})
	newer := []policy.Name{{Namespace: "shop", Name: "newer"}}
	affected, notes := domainLimitEffects(before, after)
	if !slices.Equal(affected, newer) || len(notes) != 1 || !strings.HasPrefix(notes[0], "shop/newer would not be enforced as it is written: spec.egress[0]") {
		t.Errorf("got affected policies %v and notes %q, want shop/newer with a note", affected, notes)
	}
	if affected, notes = domainLimitEffects(after, applyPolicies(after, before)); !slices.Equal(affected, newer) || len(notes) > 0 {
		t.Errorf("after reverting: got affected policies %v and notes %q, want shop/newer without a note", affected, notes)
	}
}
