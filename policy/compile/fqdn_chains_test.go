package compile

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

func numberedDomains(n int) []policy.Domain {
	domains := make([]policy.Domain, n)
	for i := range domains {
		domains[i] = policy.Domain(fmt.Sprintf("n%d.example", i))
	}
	return domains
}

// tenantWithDomains returns a namespace whose pods each have their own combination of policies, and therefore their own
// policy chain. One policy allows the given number of names to all of them.
func tenantWithDomains(pods, names int) Input {
	in := Input{Network: twoNodeNetwork(), Namespaces: []identity.Namespace{{Name: "a"}}, Policies: []policy.Policy{{
		Namespace: "a", Name: "names", Subject: labels.Everything(),
		Egress: &policy.Rules{{Peers: []policy.Peer{{Domains: numberedDomains(names)}}, Ports: []policy.Port{tcpPorts(443, 443), tcpPorts(8000, 9000)}}},
	}}}
	for i := range pods {
		name := fmt.Sprint("p", i)
		pod := identity.Pod{Namespace: "a", Name: name, UID: name, Labels: map[string]string{"app": name}, Addresses: mustAddrs(fmt.Sprint("10.244.1.", 10+i))}
		in.Pods = append(in.Pods, pod)
		in.Attachments = append(in.Attachments, Attachment{Pod: pod.Key(), UID: name, Interface: fmt.Sprintf("%s%010x", VethPrefix, i), Addresses: pod.Addresses})
		in.Policies = append(in.Policies, policy.Policy{Namespace: "a", Name: name, Subject: labels.SelectorFromSet(pod.Labels), Egress: &policy.Rules{}})
	}
	return in
}

func TestDomainRulesAreNotMultipliedByPodsOrPorts(t *testing.T) {
	const pods, names = 20, policy.MaxNamespaceDomains
	count := func(names int) (total, longest int) {
		for _, chain := range Compile(tenantWithDomains(pods, names)).Chains {
			total, longest = total+len(chain.Rules), max(longest, len(chain.Rules))
		}
		return total, longest
	}
	without, _ := count(0)
	total, longest := count(names)
	if limit := 9*names + 2*pods*names/maxDomainsPerChain; total-without > limit || longest > 7*maxDomainsPerChain {
		t.Errorf("got %d more rules and a chain of %d, want at most %d and %d", total-without, longest, limit, 7*maxDomainsPerChain)
	}
}

// TestNamespacesShareNoDomainObjects also checks that the objects of one namespace go with its policy.
func TestNamespacesShareNoDomainObjects(t *testing.T) {
	in := tenantWithDomains(2, 1)
	other := in.Policies[0]
	other.Namespace, in.Pods[1].Namespace, in.Attachments[1].Pod.Namespace = "b", "b", "b"
	in.Namespaces, in.Policies = append(in.Namespaces, identity.Namespace{Name: "b"}), append(in.Policies, other)
	c := CompilerOf(in)
	c.Commit()
	c.DeletePolicy(other.Key())
	deleted := slices.DeleteFunc(c.Commit().DeleteSets, func(name string) bool { return !ruleset.SpecOf(name).Dynamic })
	if want := []string{"active4_b/n0.example", "active6_b/n0.example", "dns4_b/n0.example", "dns6_b/n0.example"}; !slices.Equal(slices.Sorted(slices.Values(deleted)), want) {
		t.Errorf("deleted sets %v, want %v", deleted, want)
	}
	if text := c.Ruleset().String(); strings.Contains(text, "_b/") || !strings.Contains(text, "@dns4_a/n0.example") {
		t.Errorf("want only the domain rules of namespace a:\n%s", text)
	}
}

func TestPodsOfAuditedDomainRulesAreDNSClients(t *testing.T) {
	in := tenantWithDomains(2, 1)
	in.Policies[0].Mode, in.Policies[0].Subject = policy.Audit, mustSelector(t, "app=p1")
	c := CompilerOf(in)
	c.Commit()
	got := c.DNSClients()
	if l, listens := got[in.Pods[1].Addresses[0]]; len(got) != 1 || !listens || len(l.Sets()) > 0 {
		t.Errorf("got listeners %v, want the selected pod without domains", got)
	}
	c.DeletePolicy(in.Policies[0].Key())
	if c.Commit(); len(c.DNSClients()) > 0 {
		t.Errorf("without the policy: got listeners %v, want none", c.DNSClients())
	}
}
