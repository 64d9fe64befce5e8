package why

import (
	"slices"
	"strings"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/random"
)

// shopWithIsolatedNamespaces returns the test cluster with a ClusterNetworkPolicy that denies other namespaces.
func shopWithIsolatedNamespaces(tier policy.Tier, d policy.Direction) Snapshot {
	p := policy.Policy{Name: "isolate", Tier: tier, Namespaces: labels.Everything(), Subject: labels.Everything()}
	rules := &policy.Rules{
		{AllPorts: true, Peers: []policy.Peer{{OwnNamespace: true, Pods: labels.Everything()}}},
		{Action: policy.Deny, AllPorts: true, Peers: []policy.Peer{{Namespaces: labels.Everything(), Pods: labels.Everything()}}},
	}
	if p.Ingress = rules; d == policy.Egress {
		p.Ingress, p.Egress = nil, rules
	}
	snap := shopCluster()
	snap.Cluster.Policies = append(snap.Cluster.Policies, p)
	return snap
}

func TestDenialAcrossNamespacesNamesBothNamespaces(t *testing.T) {
	for _, tier := range []policy.Tier{policy.Admin, policy.Baseline} {
		for d, want := range map[policy.Direction]string{
			policy.Ingress: "the namespace is den, but the rule selects only the same namespace as shop/shy-0",
			policy.Egress:  "the namespace is shop, but the rule selects only the same namespace as den/thief-0",
		} {
			trace := mustPlan(t, shopWithIsolatedNamespaces(tier, d), "den/thief-0", "shy-0:80")
			r := trace.Complete(healthyResponses(trace), time.Time{})
			if got := resultText(r); r.Verdict != Blocked || !strings.Contains(got, want) {
				t.Errorf("%s %s: got %s\nwant a denial with %q", tier, d, got, want)
			}
		}
	}
}

func TestUnreachedBaselineDoesNotMakeAnUnreadablePeerUnclear(t *testing.T) {
	snap, from := shopWithIsolatedNamespaces(policy.Baseline, policy.Ingress).WithUnreadable(Target{Namespace: "den", Name: "hidden"})
	trace, err := snap.FindPath(Query{From: from, To: Target{Namespace: "shop", Name: "api-0"}, Port: Port{Number: 8080}})
	if err != nil {
		t.Fatal(err)
	}
	if hop := trace.path.hopFromDecision(trace.path.Ingress, trace.path.ingressFlow); hop.Verdict != Blocked {
		t.Errorf("got the verdict %v (%s), want %v", hop.Verdict, hop.Summary, Blocked)
	}
}

// TestPolicyHopsAgreeWithReferenceEvaluator also checks that each near miss is explained without an empty name.
func TestPolicyHopsAgreeWithReferenceEvaluator(t *testing.T) {
	nearMisses := 0
	for seed := range testscale.Seeds(t, 150) {
		r := random.New(seed)
		c := random.Cluster(r)
		snap := Snapshot{Cluster: c}
		for _, p := range c.Pods {
			snap.Pods = append(snap.Pods, Pod{PodKey: p.Key(), Labels: p.Labels, Addresses: p.Addresses, Ready: true})
		}
		for range 40 {
			f := random.Flow(r, c)
			path := snap.choosePath(Trace{}, []connectionPath{{from: snap.endpointAt(f.Source), to: snap.endpointAt(f.Destination), egressFlow: f, ingressFlow: f}}).path
			want := policy.Decide(c, f)
			for _, d := range [][2]policy.Decision{{path.Egress, want.Egress}, {path.Ingress, want.Ingress}} {
				got := path.hopFromDecision(d[0], f).Policy
				if got.Allowed != d[1].Allowed || got.Tier != d[1].Tier {
					t.Fatalf("seed %d: %v: got %+v, want %+v\n%s", seed, f, got, d[1], random.Describe(c))
				}
				if got.Nearest == nil {
					continue
				}
				lacksName := func(text string) bool { return strings.HasSuffix(text, " ") }
				if texts := got.Nearest.Mismatches; len(texts) == 0 || slices.ContainsFunc(texts, lacksName) {
					t.Fatalf("seed %d: %v: got the mismatches %q, want whole sentences\n%s", seed, f, texts, random.Describe(c))
				}
				if strings.Contains(strings.Join(got.Nearest.Mismatches, "\n"), "the same namespace") {
					nearMisses++
				}
			}
		}
	}
	if nearMisses < 10 {
		t.Errorf("got %d near misses of a peer in the same namespace, want at least 10", nearMisses)
	}
}
