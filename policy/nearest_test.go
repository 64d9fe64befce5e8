package policy_test

import (
	"strings"
	"testing"

	"github.com/kithnet/kith/internal/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/random"
)

// TestNearMissIsReportedOnlyForDeniedFlows checks on random clusters that every near miss (the rule that came closest
// to allowing a flow) lists a mismatch, and that an allowed flow has no near miss.
func TestNearMissIsReportedOnlyForDeniedFlows(t *testing.T) {
	nearMisses := 0
	for s := range testscale.Seeds(t, 150) {
		r := random.New(s)
		c := random.Cluster(r)
		for range 40 {
			f := random.Flow(r, c)
			v := policy.Decide(c, f)
			for _, d := range []policy.Decision{v.Egress, v.Ingress} {
				m, found := policy.Nearest(c, f, d)
				if d.Allowed && found {
					t.Fatalf("seed %d: %v is allowed, but got the near miss %+v", s, f, m)
				}
				if !found {
					continue
				}
				nearMisses++
				if len(m.Differs) == 0 || strings.Contains(strings.Join(m.Differs, ";"), "%!") {
					t.Fatalf("seed %d: %v is denied (%s), but the near miss %+v has no valid mismatch text\n%s", s, f, d.Reason, m, random.Describe(c))
				}
			}
		}
	}
	if nearMisses < 500 {
		t.Errorf("got %d near misses, want at least 500 for a meaningful test", nearMisses)
	}
}
