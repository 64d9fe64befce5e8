//go:build kernel

package datapathtest

import (
	"fmt"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/internal/nfttest"
)

// domainPolicy returns a NetworkPolicy for all pods of a namespace. Its rules allow the first echo port and one more,
// and each has its own names: NAME-RULE-INDEX.example.
func domainPolicy(namespace, name string, rules, namesPerRule int) policy.Policy {
	p := policy.Policy{Namespace: namespace, Name: name, Subject: labels.Everything(), Egress: &policy.Rules{}}
	for i := range rules {
		var peer policy.Peer
		for j := range namesPerRule {
			peer.Domains = append(peer.Domains, policy.Domain(fmt.Sprintf("%s-%d-%d.example", name, i, j)))
		}
		ports := []policy.Port{singlePort(identity.TCP, echoPorts[0]), singlePort(identity.TCP, uint16(20000+i))}
		*p.Egress = append(*p.Egress, policy.Rule{Peers: []policy.Peer{peer}, Ports: ports})
	}
	return p
}

// TestManyDomainRulesOnOnePodAreApplied selects a pod with more domain rules than one chain can have, in
// ClusterNetworkPolicies, which no limit closes.
func TestManyDomainRulesOnOnePodAreApplied(t *testing.T) {
	l := newLab(t)
	l.startEchoServers()
	c := l.cluster()
	for i := range 40 {
		p := domainPolicy("", "n", 1, 100)
		p.Tier, p.Name, p.Namespaces = policy.Admin, fmt.Sprint("a", i), labels.Everything()
		c.Policies = append(c.Policies, p)
	}
	c.Policies = append(c.Policies, allowOnlyDomain("pod0", "last.example"))
	pod := l.pods[0].endpoint
	c.DNSAnswers = []policy.DNSAnswer{{Pod: identity.PodKey{Namespace: "even", Name: "pod0"}, Name: "n-0-99.example", Address: l.remotePods[0].addresses[0]}}
	l.enforce(c, l.attachments())
	allowed, denied := l.newFlow(pod, l.remotePods[0], 0, identity.TCP, echoPorts[0]), l.newFlow(pod, l.remotePods[1], 0, identity.TCP, echoPorts[0])
	if mismatched := l.findMismatches([]testFlow{allowed}, func(testFlow) bool { return true }); len(mismatched) > 0 {
		t.Errorf("%s is denied, want it allowed", allowed)
	}
	if mismatched := l.findMismatches([]testFlow{denied}, func(testFlow) bool { return false }); len(mismatched) > 0 {
		t.Errorf("%s is allowed, want it denied", denied)
	}
}

// TestRuleOverDomainLimitIsClosedInKernel checks that the kernel allows a name in the policy that fits, denies one in
// the policy that does not, and still allows that name to another namespace.
func TestRuleOverDomainLimitIsClosedInKernel(t *testing.T) {
	l := newLab(t)
	l.startEchoServers()
	c := l.cluster()
	c.Policies = policy.LimitDomains([]policy.Policy{
		domainPolicy("even", "first", 1, 40), domainPolicy("even", "second", 1, policy.MaxNamespaceDomains), domainPolicy("odd", "second", 1, 1),
	})
	cases := []struct {
		pod, family int
		name        policy.Domain
		allowed     bool
	}{{0, 0, "first-0-39.example", true}, {0, 1, "first-0-0.example", true}, {2, 0, "second-0-0.example", false}, {1, 0, "second-0-0.example", true}}
	for _, tt := range cases {
		name := l.pods[tt.pod].name
		c.DNSAnswers = append(c.DNSAnswers, policy.DNSAnswer{Pod: identity.PodKey{Namespace: namespaceOf(name), Name: name}, Name: tt.name, Address: l.outside.addresses[tt.family]})
	}
	l.enforce(c, l.attachments())
	for _, tt := range cases {
		f := l.newFlow(l.pods[tt.pod].endpoint, l.outside.endpoint, tt.family, identity.TCP, echoPorts[0])
		if mismatched := l.findMismatches([]testFlow{f}, func(testFlow) bool { return tt.allowed }); len(mismatched) > 0 {
			t.Errorf("%s for %s: got allowed %t, want the opposite", f, tt.name, !tt.allowed)
		}
	}
}

// TestDomainSetsAreNotPreallocated checks that Kith gives the sets of a domain no size, for which the kernel would
// allocate 2 MiB each, and that the kernel still limits the sets that it adds to. The nft tool must be able to load
// their names.
func TestDomainSetsAreNotPreallocated(t *testing.T) {
	l := newLab(t)
	l.createUnownedTable()
	l.enforcePolicies(domainPolicy("even", "n", 1, 1))
	listing := nfttest.ListAndReload(t, l.router.ns)
	for set, wantSize := range map[string]bool{"dns4_even/n-0-0.example": false, "active4_even/n-0-0.example": true} {
		_, spec, found := strings.Cut(listing, "set "+set+" {")
		if spec, _, _ = strings.Cut(spec, "}"); !found || strings.Contains(spec, "size 65535") != wantSize {
			t.Errorf("set %s: got %q, want a size: %t", set, spec, wantSize)
		}
	}
}

// BenchmarkTenantDomains measures the write that a namespace causes by creating and deleting a policy, which is how
// long it can delay the changes of other namespaces. Compare the results with that of one name.
func BenchmarkTenantDomains(b *testing.B) {
	for name, p := range map[string]policy.Policy{
		"one name":          domainPolicy("even", "n", 1, 1),
		"limit in one rule": domainPolicy("even", "n", 1, policy.MaxNamespaceDomains),
		"limit in rules":    domainPolicy("even", "n", policy.MaxNamespaceDomains, 1),
	} {
		b.Run(name, func(b *testing.B) {
			l := newLab(b)
			c := l.cluster()
			compiler := compiletest.CompilerOf(compiletest.Input{Pods: c.Pods, Namespaces: c.Namespaces, Attachments: l.attachments(), Network: l.network()})
			compiler.Commit()
			nfttest.Reconcile(b, l.table, compiler.Ruleset())
			for b.Loop() {
				compiler.PutPolicy(p)
				must(b, "create", l.table.Apply(b.Context(), compiler.Commit()))
				compiler.DeletePolicy(p.Key())
				must(b, "delete", l.table.Apply(b.Context(), compiler.Commit()))
			}
		})
	}
}
