package sim

import (
	"flag"
	"fmt"
	"net/netip"
	"testing"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/random"
)

// clusterCount is the number of random clusters in make test.
const clusterCount = 150

var flowsPerCluster = flag.Int("flows", 60, "how many random flows in each")

// TestCompiledRulesAgreeWithReferenceEvaluator compares the simulated verdicts of the compiled rules with
// policy.Decide, on random clusters.
func TestCompiledRulesAgreeWithReferenceEvaluator(t *testing.T) {
	allowed := 0
	for s := range testscale.Seeds(t, clusterCount) {
		r := random.New(s)
		c := random.Cluster(r)
		paths := compileCluster(c)
		for range *flowsPerCluster {
			f := random.Flow(r, c)
			got, _, err := paths.SimulateFlow(f)
			if err != nil || got != policy.Decide(c, f).Allowed {
				t.Fatalf("seed %d: %s", s, describeMismatch(c, f))
			}
			if got {
				allowed++
			}
		}
	}
	t.Logf("%d clusters from seed %d, %d flows each, %d allowed", testscale.Count(t, clusterCount), testscale.Seed(t, 0), *flowsPerCluster, allowed)
}

// TestForgedPodIPsChangeNoVerdict checks that no verdict changes when a pod's status lists IPs that do not belong to
// that pod.
func TestForgedPodIPsChangeNoVerdict(t *testing.T) {
	for s := range testscale.Seeds(t, clusterCount/3) {
		r := random.New(s)
		c := random.Cluster(r)
		filter, homes := identity.NewIPFilter(), map[string][]netip.Prefix{}
		for _, n := range c.Nodes {
			homes[n.Name] = n.PodCIDRs
		}
		filter.SetPodCIDRs(homes)
		with := c
		with.Pods = filter.FilterAll(random.PodsWithForgedIPs(r, c))
		paths := compileCluster(with)
		for range *flowsPerCluster {
			f := random.Flow(r, c)
			got, trace, err := paths.SimulateFlow(f)
			want := policy.Decide(c, f).Allowed
			if err != nil || got != want || policy.Decide(with, f).Allowed != want {
				t.Fatalf("seed %d: %v: %t by %s (%v), want %t\n%s", s, f, got, trace, err, want, random.Describe(with))
			}
		}
	}
}

// describeMismatch shrinks a cluster in which the rules and policy.Decide disagree about a flow, and describes it.
func describeMismatch(c policy.Cluster, f policy.Flow) string {
	c = random.Shrink(c, func(c policy.Cluster) bool {
		got, _, err := compileCluster(c).SimulateFlow(f)
		return err != nil || got != policy.Decide(c, f).Allowed
	})
	got, trace, err := compileCluster(c).SimulateFlow(f)
	v := policy.Decide(c, f)
	return fmt.Sprintf("%s → %s, protocol %s, port %d: the ruleset delivers: %t (%s) %v\nspecification: %t (egress: %s; ingress: %s)\n%s",
		f.Source, f.Destination, f.Protocol, f.Port, got, trace, err, v.Allowed, v.Egress.Reason, v.Ingress.Reason, random.Describe(c))
}
