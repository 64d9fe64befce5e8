package random

import (
	"testing"

	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
)

// TestShrinkKeepsOnlyTheFailingPeer checks that Shrink reduces a cluster to the one peer that makes the test fail,
// without modifying its input.
func TestShrinkKeepsOnlyTheFailingPeer(t *testing.T) {
	for seed := range testscale.Seeds(t, 30) {
		c := Cluster(New(seed))
		nodes := func(c policy.Cluster) int {
			n := 0
			for _, p := range c.Policies {
				for _, rules := range []*policy.Rules{p.Ingress, p.Egress} {
					if rules == nil {
						continue
					}
					for _, r := range *rules {
						for _, peer := range r.Peers {
							if peer.Nodes != nil {
								n++
							}
						}
					}
				}
			}
			return n
		}
		if nodes(c) == 0 {
			continue
		}
		before := Describe(c)
		small := Shrink(c, func(c policy.Cluster) bool { return nodes(c) > 0 })
		if nodes(small) != 1 || len(small.Policies) != 1 || len(small.Pods) != 0 {
			t.Errorf("seed %d: want one policy with one node peer and no pods, got\n%s", seed, Describe(small))
		}
		if Describe(c) != before {
			t.Errorf("seed %d: Shrink modified its input", seed)
		}
	}
}
