package compile

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

// TestEveryDropHasACause checks that each rule with a counter is either in a policy chain or has a Cause, and that
// every Cause has a rule.
func TestEveryDropHasACause(t *testing.T) {
	in := clusterWithNodeLabels()
	in.Policies = tieredPolicies(t)
	c := CompilerOf(in)
	c.SetRate(100)
	c.SetLimits([]Limit{{Address: netip.MustParseAddr("10.244.2.10"), Side: Answers, PerSecond: 5}})
	c.SetProved([]ruleset.Proof{{Address: netip.MustParseAddr("172.18.0.3"), Size: 1500}})
	seen, deciders := map[Cause]int{OtherCause: 1}, map[string]int{}
	for name, chain := range c.Ruleset().Chains {
		tier, direction, isPolicys := ruleset.DeciderOf(name)
		for _, r := range chain.Rules {
			if !slices.Contains(r.Exprs, ruleset.Expr(ruleset.Counter{})) {
				continue
			}
			if isPolicys {
				deciders[fmt.Sprint(tier, " ", direction)]++
				if r.Comment == "" {
					t.Errorf("%s: %s names no policy", name, r)
				}
				continue
			}
			cause := CauseOf(name, lookedUpSets(r))
			if cause == OtherCause || !slices.Contains(Causes(), cause) {
				t.Errorf("%s: %s has the cause %q", name, r, cause)
			}
			seen[cause]++
		}
	}
	for _, cause := range Causes() {
		if seen[cause] == 0 {
			t.Errorf("no rule drops for %s", cause)
		}
	}
	want := []string{"Admin egress", "Admin ingress", "Baseline egress", "NetworkPolicy egress", "NetworkPolicy ingress"}
	var got []string
	for name := range deciders {
		got = append(got, name)
	}
	slices.Sort(got)
	if d := cmp.Diff(want, got); d != "" {
		t.Errorf("tiers and directions with drop rules (-want +got):\n%s", d)
	}
	if tier, direction, ok := ruleset.DeciderOf("input"); ok {
		t.Errorf("DeciderOf(input) = %s, %s; want no policy chain", tier, direction)
	}
	if tier, direction, ok := ruleset.DeciderOf(ruleset.ChainName(policy.Baseline, policy.Egress, "0") + untrackedSuffix); tier != policy.Baseline || direction != policy.Egress || !ok {
		t.Errorf("DeciderOf = %s, %s; want Baseline, egress", tier, direction)
	}
}

func lookedUpSets(r ruleset.Rule) (sets []string) {
	for _, e := range r.Exprs {
		if l, ok := e.(ruleset.Lookup); ok {
			sets = append(sets, l.Set)
		}
	}
	return sets
}
