package compile

import (
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/random"
	"github.com/kithnet/kith/policy/ruleset"
)

// withRandomModes assigns a random mode, valid or not, to each namespace and policy of the cluster.
func withRandomModes(c policy.Cluster, r *rand.Rand) policy.Cluster {
	for i := range c.Namespaces {
		c.Namespaces[i].Mode = []string{"", "audit", "enforce", "other"}[r.IntN(4)]
	}
	for i := range c.Policies {
		c.Policies[i].Mode = policy.Mode(r.IntN(3))
	}
	return c
}

// TestAuditedPoliciesStayOutOfRuleset checks that the ruleset contains only enforced policies, whatever the order of
// policy, namespace and mode changes. It also checks that the cluster subset from Compiler.ClusterSubset is enough to
// predict the verdict if the audited policies were enforced.
func TestAuditedPoliciesStayOutOfRuleset(t *testing.T) {
	audited, differ := 0, 0
	for seed := range testscale.Seeds(t, 80) {
		r := random.New(seed)
		cluster := withRandomModes(random.Cluster(r), r)
		cluster.DNSAnswers = nil
		in := firstNodeInput(cluster)
		if len(in.Policies) == 0 || len(in.Attachments) == 0 {
			continue
		}
		withAudited := cluster.SeparateUnenforced(time.Time{})
		enforced := firstNodeInput(withAudited)
		enforced.Namespaces = nil
		for _, n := range cluster.Namespaces {
			enforced.Namespaces = append(enforced.Namespaces, identity.Namespace{Name: n.Name, Labels: n.Labels})
		}
		for i := range enforced.Policies {
			enforced.Policies[i].Mode = policy.Enforce
		}
		want := Compile(enforced)
		c := NewCompiler()
		kernel := ruleset.Ruleset{Sets: map[string]*ruleset.Set{}, Chains: map[string]*ruleset.Chain{}}
		for _, e := range shuffledEvents(in, r) {
			e(c)
			if r.IntN(3) > 0 {
				applyTransaction(t, kernel, c.Commit())
			}
		}
		if r.IntN(2) == 0 {
			c.ReplaceNamespaces(in.Namespaces)
			c.ReplacePolicies(in.Policies)
		}
		applyTransaction(t, kernel, c.Commit())
		if d := cmp.Diff(strings.Split(want.String(), "\n"), strings.Split(kernel.String(), "\n")); d != "" {
			t.Fatalf("seed %d: (-enforced policies only +got):\n%s", seed, d)
		}
		if n := c.Counts(); n.Policies != len(in.Policies) || n.Audited != len(withAudited.Audited) {
			t.Fatalf("seed %d: counts %+v, want %d, %d of them audited", seed, n, len(in.Policies), len(withAudited.Audited))
		}
		audited += len(withAudited.Audited)
		// remove the attachments, because policy.Decide does not model several attachments with one IP
		c.ReplaceAttachments(nil)
		differ += checkAuditVerdicts(t, c, withAudited, r)
	}
	if audited < 50 || differ < 50 {
		t.Errorf("got %d audited policies and %d differing verdicts, want at least 50 of each", audited, differ)
	}
}

// checkAuditVerdicts checks, for random flows, that the verdict predicted for audited policies equals the verdict when
// those policies are enforced. It returns the number of predictions that differ from the verdict in audit mode.
func checkAuditVerdicts(t *testing.T, c *Compiler, withAudited policy.Cluster, r *rand.Rand) (differ int) {
	t.Helper()
	enforced := withAudited.AllEnforced()
	for range 50 {
		f := random.Flow(r, withAudited)
		part := c.ClusterSubset(f.Source, f.Destination)
		for _, at := range []func(policy.Verdict) policy.Decision{
			func(v policy.Verdict) policy.Decision { return v.Ingress }, func(v policy.Verdict) policy.Decision { return v.Egress },
		} {
			now, want := at(policy.Decide(withAudited, f)), at(policy.Decide(enforced, f))
			would, differs := part.DecideAsIfEnforced(f, at(policy.Decide(part, f)))
			if would.Allowed != want.Allowed || differs != (now.Allowed != want.Allowed) {
				t.Fatalf("%+v: got the audit verdict %+v, want %+v", f, would, want)
			}
			if differs {
				differ++
			}
		}
	}
	return differ
}
