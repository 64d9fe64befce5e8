package sim

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/random"
)

// withRandomSchedules gives about half of a cluster's policies a start or end time. The compiler supports only two
// future times per pod, so all ClusterNetworkPolicies share one time, and all NetworkPolicies share the other.
func withRandomSchedules(c policy.Cluster, r *rand.Rand, start time.Time) policy.Cluster {
	ends := map[bool]time.Time{}
	for _, ofNamespace := range []bool{false, true} {
		ends[ofNamespace] = start.Add(time.Duration(1+r.IntN(4)) * time.Minute)
	}
	for i := range c.Policies {
		window, end := &c.Policies[i].Window, ends[c.Policies[i].Tier == policy.NetworkPolicy]
		switch r.IntN(4) {
		case 0:
			window.From = end
		case 1:
			window.Until = end
		}
	}
	return c
}

// TestScheduledPoliciesStartAndExpireWithoutTableUpdate checks that one unchanged table gives, at each time, the
// verdicts of the policies in effect at that time.
func TestScheduledPoliciesStartAndExpireWithoutTableUpdate(t *testing.T) {
	start, changed := time.Unix(1_800_000_000, 0), 0
	for s := range testscale.Seeds(t, clusterCount/5) {
		r := random.New(s)
		c := withRandomSchedules(random.Cluster(r), r, start)
		paths := compileCluster(c)
		for range *flowsPerCluster / 6 {
			f, before := random.Flow(r, c), false
			for minute := range 6 {
				for _, now := range []time.Time{start.Add(time.Duration(minute)*time.Minute - time.Second), start.Add(time.Duration(minute) * time.Minute)} {
					got, trace, err := paths.At(now).SimulateFlow(f)
					want := policy.Decide(c.SeparateUnenforced(now), f).Allowed
					if err != nil || got != want {
						t.Fatalf("seed %d, %v after the start: %v: %t by %s (%v), want %t\n%s", s, now.Sub(start), f, got, trace, err, want, random.Describe(c))
					}
					if got != before && minute > 0 {
						changed++
					}
					before = got
				}
			}
		}
	}
	if changed < 20 {
		t.Errorf("time changed the verdict of only %d flows, too few for a meaningful test", changed)
	}
}
