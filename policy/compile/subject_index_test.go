package compile

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
)

// TestSubjectIndexFindsEachPolicyOnce checks that the index returns the same policies as evaluating every selector,
// while policies are added, changed and deleted.
func TestSubjectIndexFindsEachPolicyOnce(t *testing.T) {
	selectors := []string{"*", "app=a", "app=b", "app=", "app", "!app", "app!=a", "app in (a,b)", "app in (a,a)", "app notin (b)",
		"app=a,tier=x", "app in (a,b),tier=x", "app in (a,b,c,d,e,f,g,h,i)"}
	c, r := NewCompiler(), rand.New(rand.NewPCG(testscale.Seed(t, 1), 2))
	c.PutNamespace(identity.Namespace{Name: "shop"})
	for step := range 1000 {
		p := policy.Policy{Namespace: "shop", Name: fmt.Sprint(r.IntN(12)), Subject: mustSelector(t, selectors[r.IntN(len(selectors))]), Ingress: isolatingRules()}
		c.PutPolicy(p)
		if r.IntN(3) == 0 {
			c.DeletePolicy(p.Key())
		}
		for _, labels := range []map[string]string{nil, {"app": ""}, {"app": "a"}, {"app": "b", "tier": "x"}, {"app": "i"}, {"tier": "x"}} {
			id := c.identities.Preview(identity.Pod{Namespace: "shop", Name: "pod", Labels: labels})
			var got, want []string
			for p := range c.policies.policiesSelecting("shop", id) {
				got = append(got, p.Name)
			}
			for _, p := range c.policies.enforced {
				if p.Selects("shop", id.NamespaceLabels(), id.Labels()) {
					want = append(want, p.Name)
				}
			}
			slices.Sort(got)
			slices.Sort(want)
			if !slices.Equal(got, want) {
				t.Fatalf("step %d: the index has %v for labels %v, want %v", step, got, labels, want)
			}
		}
	}
}
