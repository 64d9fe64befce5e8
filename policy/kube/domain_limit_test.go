package kube

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
)

// domainPolicyChange returns a change that puts a NetworkPolicy with one rule for each count, which has that many
// names.
func domainPolicyChange(name policy.Name, created int, counts ...int) Change {
	p := policy.Policy{Namespace: name.Namespace, Name: name.Name, Created: time.Unix(int64(created), 0), Egress: &policy.Rules{}}
	for _, n := range counts {
		*p.Egress = append(*p.Egress, policy.Rule{Peers: []policy.Peer{{Domains: make([]policy.Domain, n)}}, AllPorts: true})
	}
	return Change{Name: name, Put: &p}
}

// TestDomainLimiterAgreesWithLimitDomains checks that, after any sequence of changes, an agent has closed and reported
// the same rules as the CLI does.
func TestDomainLimiterAgreesWithLimitDomains(t *testing.T) {
	r, limiter := rand.New(rand.NewPCG(testscale.Seed(t, 1), 2)), DomainLimiter{}
	written, delivered, sideEffects := map[policy.Name]policy.Policy{}, map[policy.Name]Change{}, 0
	for step := range 1000 {
		c := Change{Name: policy.Name{Namespace: fmt.Sprint("n", r.IntN(2)), Name: fmt.Sprint("p", r.IntN(5))}}
		delete(written, c.Name)
		if r.IntN(4) > 0 {
			c = domainPolicyChange(c.Name, 1+r.IntN(3), r.IntN(2)*r.IntN(300), r.IntN(2)*r.IntN(60))
			written[c.Name] = *c.Put
		}
		changes := limiter.Apply(c)
		sideEffects += len(changes) - 1
		for _, out := range changes {
			if delivered[out.Name] = out; out.Put == nil {
				delete(delivered, out.Name)
			}
		}
		if len(delivered) != len(written) {
			t.Fatalf("step %d: got %d policies, want %d", step, len(delivered), len(written))
		}
		for _, want := range policy.LimitDomains(slices.Collect(maps.Values(written))) {
			got := delivered[want.Key()]
			if !slices.Equal(rulesOverDomainLimit(*got.Put), rulesOverDomainLimit(want)) || !slices.Equal(got.Problems, DomainLimitProblems(want)) {
				t.Fatalf("step %d: %s: got problems %v, want %v", step, want.Key(), got.Problems, DomainLimitProblems(want))
			}
		}
	}
	if sideEffects == 0 {
		t.Error("no change affected another policy, so the test checks too little")
	}
}

// TestOversizedDomainRuleNamesTheNamespaceLimit includes a rule that also exceeds the size limit of a policy, whose
// usual remedy would not help.
func TestOversizedDomainRuleNamesTheNamespaceLimit(t *testing.T) {
	for _, names := range []int{policy.MaxNamespaceDomains + 1, 5000} {
		var limiter DomainLimiter
		got := limiter.Apply(domainPolicyChange(policy.Name{Namespace: "a", Name: "p"}, 1, 1, names).WithinSizeLimit(policy.MaxElements))[0]
		want := fmt.Sprintf("a/p: spec.egress[1]: with the domain names of this rule (%d), the namespace's NetworkPolicies exceed their limit of 256", names)
		if len(got.Problems) != 1 || !strings.Contains(got.Problems[0].Error(), want) {
			t.Errorf("got problems %v, want %q", got.Problems, want)
		}
		if rules := *got.Put.Egress; !rules[0].HasDomainPeer() || rules[1].HasDomainPeer() {
			t.Errorf("%d names: want only the second rule to be closed", names)
		}
	}
}

func TestWatchedPolicyKeepsItsCreationTime(t *testing.T) {
	created := time.Unix(1000, 0)
	cached, err := new(forwardingStore).translate(&networkingv1.NetworkPolicy{ObjectMeta: metav1.ObjectMeta{Name: "p", CreationTimestamp: metav1.NewTime(created)}})
	if err != nil {
		t.Fatal(err)
	}
	if got := cached.Value.Put.Created; !got.Equal(created) {
		t.Errorf("got creation time %v, want %v", got, created)
	}
}
