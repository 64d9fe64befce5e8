package compile

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/random"
)

// TestClusterSubsetGivesSameVerdictAsWholeCluster checks, for every pair of pods, that policy.Decide gives the same
// result on the subset from Compiler.ClusterSubset as on the complete cluster.
func TestClusterSubsetGivesSameVerdictAsWholeCluster(t *testing.T) {
	denied := 0
	for seed := range testscale.Seeds(t, 60) {
		r := random.New(seed)
		cluster := random.Cluster(r)
		cluster.DNSAnswers = nil
		c := CompilerOf(Input{
			Pods: cluster.Pods, Namespaces: cluster.Namespaces, Policies: cluster.Policies, Network: Network{Node: "node1", Nodes: cluster.Nodes, APIServer: cluster.APIServer},
		})
		for _, from := range cluster.Pods {
			for _, to := range cluster.Pods {
				if len(from.Addresses)*len(to.Addresses) == 0 || from.Addresses[0].Is4() != to.Addresses[0].Is4() {
					continue
				}
				f := policy.Flow{Source: from.Addresses[0], Destination: to.Addresses[0], Protocol: identity.TCP, Port: 80}
				want := policy.Decide(cluster, f)
				if d := cmp.Diff(want, policy.Decide(c.ClusterSubset(f.Source, f.Destination), f)); d != "" {
					t.Fatalf("seed %d, %+v (-whole +part):\n%s", seed, f, d)
				}
				if !want.Allowed {
					denied++
				}
			}
		}
	}
	if denied < 100 {
		t.Errorf("got %d denied flows, want at least 100", denied)
	}
}
