package sim

import (
	"testing"

	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/random"
)

// TestPerNodeSimulationsAgreeWithReferenceEvaluator checks that a flow passes the local simulations of all nodes
// exactly if policy.Decide allows it.
func TestPerNodeSimulationsAgreeWithReferenceEvaluator(t *testing.T) {
	for s := range testscale.Seeds(t, 60) {
		r := random.New(s)
		c := random.Cluster(r)
		all, local := compileCluster(c), map[string]*Simulator{}
		for _, n := range c.Nodes {
			in := compiletest.NodeInput(c, n.Name)
			local[n.Name] = ForNode(compile.Network{Node: n.Name, Nodes: c.Nodes}, in.Attachments, compiletest.MemoryTable(all.Ruleset(n.Name)))
		}
		for range 40 {
			f := random.Flow(r, c)
			passes, by := true, ""
			for _, p := range local {
				passed, dropped, err := p.IsDelivered(f)
				if err != nil {
					t.Fatalf("seed %d: %v: %v", s, f, err)
				}
				if !passed {
					passes, by = false, dropped
				}
			}
			if want := policy.Decide(c, f).Allowed; passes != want {
				t.Fatalf("seed %d: %v passes: %t (%s), want %t\n%s", s, f, passes, by, want, random.Describe(c))
			}
		}
	}
}
