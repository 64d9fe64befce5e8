package compile

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

// tieredPolicies returns Admin and Baseline ClusterNetworkPolicies that use every action, and one NetworkPolicy.
func tieredPolicies(t *testing.T) []policy.Policy {
	everyone := mustSelector(t, "*")
	tea := policy.Peer{Namespaces: mustSelector(t, "team=b"), Pods: everyone}
	anybody := policy.Peer{Namespaces: everyone, Pods: everyone}
	outside := policy.Peer{Block: &policy.IPBlock{CIDR: netip.MustParsePrefix("203.0.113.0/24")}}
	two := policy.Peer{Nodes: mustSelector(t, "zone=b")}
	dns := []policy.Port{{Protocol: identity.UDP, First: 53, Last: 53}}
	return []policy.Policy{
		{
			Tier: policy.Admin, Name: "last", Priority: 20, Namespaces: everyone, Subject: everyone,
			Ingress: isolatingRules(policy.Rule{Action: policy.Deny, Peers: []policy.Peer{tea}, AllPorts: true}),
			Egress:  isolatingRules(policy.Rule{Action: policy.Deny, Peers: []policy.Peer{tea, outside}, AllPorts: true}, policy.Rule{}, policy.Rule{Action: policy.Deny, Peers: []policy.Peer{two}, Ports: []policy.Port{tcpPorts(22, 22)}}),
		},
		{
			Tier: policy.Admin, Name: "first", Priority: 10, Namespaces: mustSelector(t, "team=a"), Subject: mustSelector(t, "role=api"),
			Ingress: isolatingRules(policy.Rule{Action: policy.Pass, Peers: []policy.Peer{tea}, Ports: []policy.Port{tcpPorts(80, 80)}}),
			Egress:  isolatingRules(policy.Rule{Action: policy.Accept, Peers: []policy.Peer{anybody}, Ports: dns}),
		},
		{Namespace: "coffee", Name: "between", Subject: mustSelector(t, "role=api"), Ingress: isolatingRules(policy.Rule{Peers: []policy.Peer{tea}, Ports: []policy.Port{tcpPorts(80, 80)}})},
		{Tier: policy.Baseline, Name: "else", Namespaces: everyone, Subject: everyone, Egress: isolatingRules(policy.Rule{Action: policy.Deny, AllPeers: true, AllPorts: true}, policy.Rule{AllPeers: true, AllPorts: true})},
	}
}

func clusterWithNodeLabels() Input {
	in := coffeeCluster()
	in.Network.Nodes[1].Labels = map[string]string{"zone": "b"}
	return in
}

func TestTieredPoliciesMatchGoldenRuleset(t *testing.T) {
	in := clusterWithNodeLabels()
	in.Policies = tieredPolicies(t)
	checkGoldenRuleset(t, "tiers", Compile(in))
}

// TestFQDNRulesMatchGoldenAndShareSets checks the rules for domain names against golden files. Two policies share the
// sets of a domain, and deleting both leaves nothing behind.
func TestFQDNRulesMatchGoldenAndShareSets(t *testing.T) {
	in := clusterWithNodeLabels()
	named := func(name string, priority int32, ports []policy.Port, domains ...policy.Domain) policy.Policy {
		return policy.Policy{
			Tier: policy.Admin, Name: name, Priority: priority, Namespaces: labels.Everything(), Subject: mustSelector(t, "role=api"),
			Egress: &policy.Rules{{Peers: []policy.Peer{{Domains: domains}}, AllPorts: ports == nil, Ports: ports}},
		}
	}
	web := []policy.Port{{Protocol: identity.TCP, First: 443, Last: 443}, {Protocol: identity.TCP, First: 8000, Last: 8999}}
	in.Policies = []policy.Policy{named("some-ports", 1, web, "api.example.com", "*.example.org"), named("all-ports", 2, nil, "*.example.org")}
	c := CompilerOf(in)
	c.Commit()
	checkGoldenRuleset(t, "domains", c.Ruleset())
	c.DeletePolicy(policy.Name{Name: "some-ports"})
	checkGolden(t, "transaction/domains-policy-deleted.nft", c.Commit().String())
	c.DeletePolicy(policy.Name{Name: "all-ports"})
	c.Commit()
	if d := cmp.Diff(Compile(clusterWithNodeLabels()).String(), c.Ruleset().String()); d != "" {
		t.Errorf("after the policies were deleted (-want +got)\n%s", d)
	}
}

// TestDNSClientsAreExactlyThePodsWithFQDNRules checks that DNSClients returns exactly the pods with FQDN rules, under
// each of their IPs, and that AnswerElements converts a DNS answer to the set elements of the matching domains.
func TestDNSClientsAreExactlyThePodsWithFQDNRules(t *testing.T) {
	in := clusterWithNodeLabels()
	in.Policies = []policy.Policy{{
		Tier: policy.Baseline, Name: "named", Namespaces: labels.Everything(), Subject: mustSelector(t, "role=api"),
		Egress: &policy.Rules{{Peers: []policy.Peer{{Domains: []policy.Domain{"*.example.org", "example.org"}}}, AllPorts: true}},
	}}
	pay := in.Attachments[0].Addresses
	l := DNSClient{Interface: in.Attachments[0].Interface, Namespace: in.Attachments[0].Pod.Namespace, Addresses: pay, Domains: []policy.Domain{"*.example.org", "example.org"}}
	c := CompilerOf(in)
	c.Commit()
	got := c.DNSClients()
	if d := cmp.Diff(map[netip.Addr]DNSClient{pay[0]: l, pay[1]: l}, got, cmp.Comparer(func(a, b netip.Addr) bool { return a == b })); d != "" {
		t.Errorf("(-want +got)\n%s", d)
	}
	four, six := netip.MustParseAddr("203.0.113.7"), netip.MustParseAddr("2001:db8::7")
	for _, tt := range []struct {
		name    policy.Domain
		address netip.Addr
		want    []ruleset.ElementChange
	}{
		{"example.org", four, []ruleset.ElementChange{AnswerElement("example.org", pay[0], four)}},
		{"www.example.org", six, []ruleset.ElementChange{AnswerElement("*.example.org", pay[1], six)}},
		{"example.com", four, nil},
	} {
		if d := cmp.Diff(tt.want, l.AnswerElements(tt.name, tt.address)); d != "" {
			t.Errorf("%s is %s (-want +got)\n%s", tt.name, tt.address, d)
		}
	}
}

// TestPriorityChangeMatchesGoldenTransaction swaps the order of two policies. New sets are filled before the chain's
// rules change, and old ones are deleted afterward, so no denied packet passes even if the transaction is split.
func TestPriorityChangeMatchesGoldenTransaction(t *testing.T) {
	in := clusterWithNodeLabels()
	in.Policies = tieredPolicies(t)
	c := NewCompiler()
	c.SetNetwork(in.Network)
	c.ReplaceNamespaces(in.Namespaces)
	c.ReplacePods(in.Pods)
	c.ReplacePolicies(in.Policies)
	c.ReplaceAttachments(in.Attachments)
	c.Commit()
	first := in.Policies[1]
	first.Priority = 30
	c.PutPolicy(first)
	checkGolden(t, "transaction/tiers-priority.nft", c.Commit().String())
}

// TestAddingRuleLeavesExistingSetsUnchanged checks that adding a rule does not rewrite the sets of the existing rules.
func TestAddingRuleLeavesExistingSetsUnchanged(t *testing.T) {
	in := clusterWithNodeLabels()
	in.Policies = tieredPolicies(t)
	before := Compile(in)
	last := in.Policies[0]
	last.Egress = isolatingRules(append([]policy.Rule{{Action: policy.Pass, AllPeers: true, Ports: []policy.Port{tcpPorts(443, 443)}}}, *last.Egress...)...)
	in.Policies[0] = last
	tx := ruleset.Diff(before, Compile(in))
	if len(tx.DeleteElements)+len(tx.DeleteSets)+len(tx.DeleteChains) > 0 {
		t.Errorf("adding a rule deletes objects:\n%s", tx)
	}
	for _, e := range tx.AddElements {
		if before.Sets[e.Set] != nil {
			t.Errorf("adding a Pass rule adds elements to the existing set %s", e.Set)
		}
	}
}

// TestAcceptSetElementsAreNotReportedAsRestrictive checks ElementChange.InDenyOrPassSet, which must be true only for
// elements of Deny and Pass sets.
func TestAcceptSetElementsAreNotReportedAsRestrictive(t *testing.T) {
	in := clusterWithNodeLabels()
	in.Policies = tieredPolicies(t)
	restrain, accept := 0, 0
	for name, s := range Compile(in).Sets {
		for k := range s.Elements {
			c := ruleset.ElementChange{Set: name, Key: k}
			if c.InDenyOrPassSet() {
				restrain++
			}
			if strings.Contains(name, "_accept_") || strings.HasPrefix(name, "in_") {
				accept++
				if c.InDenyOrPassSet() {
					t.Errorf("Restrains is true for an element of %s, want false", name)
				}
			}
		}
	}
	if restrain == 0 || accept == 0 {
		t.Errorf("got %d restraining and %d accepting elements, want some of each", restrain, accept)
	}
}
