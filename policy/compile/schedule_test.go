package compile

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/random"
	"github.com/kithnet/kith/policy/ruleset"
)

// TestTimeBasedChainsAreDeletedOnceAllSchedulesHavePassed checks that once all enforcement windows have started or
// ended, the ruleset contains only the policies still enforced and no timed chain, whatever the order of policy and
// clock events.
func TestTimeBasedChainsAreDeletedOnceAllSchedulesHavePassed(t *testing.T) {
	start, lapsed := time.Unix(1_800_000_000, 0), 0
	for seed := range testscale.Seeds(t, 60) {
		r := random.New(seed)
		cluster := random.Cluster(r)
		cluster.DNSAnswers = nil
		for i := range cluster.Policies {
			end := start.Add(time.Duration(1+r.IntN(20)) * time.Minute)
			cluster.Policies[i].Window = []policy.EnforcementWindow{{}, {From: end}, {Until: end}}[r.IntN(3)]
		}
		in, late := firstNodeInput(cluster), start.Add(time.Hour)
		if len(in.Policies) == 0 || len(in.Attachments) == 0 {
			continue
		}
		withAudited := cluster.SeparateUnenforced(late)
		c := NewCompiler()
		kernel := ruleset.Ruleset{Sets: map[string]*ruleset.Set{}, Chains: map[string]*ruleset.Chain{}}
		now := start
		for _, e := range shuffledEvents(in, r) {
			e(c)
			if r.IntN(3) == 0 {
				now = now.Add(time.Duration(r.IntN(60)) * time.Second)
				c.SetTime(now)
				if next := c.NextSwitchover(); !next.IsZero() && !next.After(now) {
					t.Fatalf("seed %d: at %v the next switchover is %v", seed, now, next)
				}
				applyTransaction(t, kernel, c.Commit())
			}
		}
		c.SetTime(late)
		applyTransaction(t, kernel, c.Commit())
		enforced := firstNodeInput(withAudited)
		for i := range enforced.Policies {
			enforced.Policies[i].Window = policy.EnforcementWindow{}
		}
		if d := cmp.Diff(strings.Split(Compile(enforced).String(), "\n"), strings.Split(kernel.String(), "\n")); d != "" {
			t.Fatalf("seed %d: (-unexpired policies only +got):\n%s", seed, d)
		}
		if n := c.Counts(); n.Policies != len(in.Policies) || n.Audited != len(withAudited.Audited) || countTimedChains(c) > 0 || !c.NextSwitchover().IsZero() {
			t.Fatalf("seed %d: counts %+v, want %d, %d of them audited; %d timed chains, want none", seed, n, len(in.Policies), len(withAudited.Audited), countTimedChains(c))
		}
		lapsed += len(withAudited.Audited)
	}
	if lapsed < 20 {
		t.Errorf("got %d expired policies, want at least 20", lapsed)
	}
}

// countTimedChains returns the number of chains that select policies by the clock.
func countTimedChains(c *Compiler) (n int) {
	for name := range c.attachments.entryChains.byName {
		if strings.HasPrefix(name, "timed_") {
			n++
		}
	}
	return n
}

// TestPodHasAtMostTwoScheduledPolicyChanges checks that only two scheduled changes are compiled for a pod: the next
// from ClusterNetworkPolicies and the next from its namespace. It also checks that the pod's DNS responses are already
// inspected for FQDN rules that start later.
func TestPodHasAtMostTwoScheduledPolicyChanges(t *testing.T) {
	now, c := time.Unix(1_800_000_000, 0), NewCompiler()
	c.SetTime(now)
	in := func(minutes int) time.Time { return now.Add(time.Duration(minutes) * time.Minute) }
	c.PutNamespace(identity.Namespace{Name: "shop"})
	c.PutPod(identity.Pod{Namespace: "shop", Name: "web", UID: "web", Addresses: []netip.Addr{netip.MustParseAddr("10.0.0.1")}})
	rules := &policy.Rules{}
	for i := range 20 {
		c.PutPolicy(policy.Policy{Namespace: "shop", Name: fmt.Sprint("p", i), Tier: policy.NetworkPolicy, Subject: labels.Everything(), Ingress: rules, Window: policy.EnforcementWindow{Until: in(1 + i)}})
	}
	named := policy.Rules{{Action: policy.Accept, AllPorts: true, Peers: []policy.Peer{{Domains: []policy.Domain{"api.example.com"}}}}}
	c.PutPolicy(policy.Policy{Name: "late", Tier: policy.Admin, Namespaces: labels.Everything(), Subject: labels.Everything(), Egress: &named, Window: policy.EnforcementWindow{From: in(60)}})
	a := Attachment{Interface: "kith-1", Pod: identity.PodKey{Namespace: "shop", Name: "web"}, UID: "web", Addresses: []netip.Addr{netip.MustParseAddr("10.0.0.1")}}
	c.PutAttachment(a)
	c.Commit()
	var got []time.Time
	for _, s := range c.attachments.byInterface["kith-1"].switchovers {
		got = append(got, s.at)
	}
	if want := []time.Time{in(1), in(60)}; !slices.Equal(got, want) {
		t.Errorf("switchovers at %v, want %v", got, want)
	}
	if l := c.DNSClients()[a.Addresses[0]]; !slices.Equal(l.Domains, []policy.Domain{"api.example.com"}) {
		t.Errorf("got the domains %v, want api.example.com", l.Domains)
	}
}
