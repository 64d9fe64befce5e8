package compile

import (
	"net/netip"
	"path/filepath"
	"testing"

	"github.com/google/go-cmp/cmp"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/internal/nfttest"
	"github.com/kithnet/kith/policy/ruleset"
)

// checkGolden compares got with the named file in testdata.
func checkGolden(t *testing.T, name, got string) {
	t.Helper()
	kithtest.Golden(t, filepath.Join("testdata", name), got)
}

// checkGoldenRuleset compares got with testdata/NAME.delta, which has only the differences from none.nft. The base is
// compiled instead of read, so that -update works in any order of the tests.
func checkGoldenRuleset(t *testing.T, name string, got ruleset.Ruleset) {
	t.Helper()
	base, text := Compile(coffeeCluster()).String(), got.String()
	difference := nfttest.Difference(base, text)
	checkGolden(t, name+".delta", difference)
	if diff := cmp.Diff(nfttest.Expand(base, difference), text); diff != "" {
		t.Errorf("%s.delta cannot express the ruleset (-expanded +got):\n%s", name, diff)
	}
}

// mustSelector parses a label selector. "*" selects everything.
func mustSelector(t testing.TB, s string) labels.Selector {
	t.Helper()
	if s == "*" {
		return labels.Everything()
	}
	sel, err := labels.Parse(s)
	if err != nil {
		t.Fatal(err)
	}
	return sel
}

func mustAddrs(as ...string) []netip.Addr {
	out := make([]netip.Addr, len(as))
	for i, a := range as {
		out[i] = netip.MustParseAddr(a)
	}
	return out
}

func mustPrefixes(ps ...string) []netip.Prefix {
	out := make([]netip.Prefix, len(ps))
	for i, p := range ps {
		out[i] = netip.MustParsePrefix(p)
	}
	return out
}

// twoNodeNetwork returns a dual-stack cluster with two nodes, of which the first is the local one.
func twoNodeNetwork() Network {
	return Network{Node: "one", CanReset: true, LogDenials: true, Nodes: []policy.Node{
		{
			Name: "one", PodCIDRs: mustPrefixes("10.244.1.0/24", "fd00:1::/64"),
			Addresses: mustAddrs("172.18.0.2"), MeshIPs: mustAddrs("10.244.1.1", "fd00:1::1"),
		},
		{
			Name: "two", PodCIDRs: mustPrefixes("10.244.2.0/24", "fd00:2::/64"),
			Addresses: mustAddrs("172.18.0.3"), MeshIPs: mustAddrs("10.244.2.1", "fd00:2::1"),
		},
	}}
}

// coffeeCluster returns a cluster without policies. Namespace coffee has a client on the remote node and a server on
// the local one, and namespace tea has another local pod.
func coffeeCluster() Input {
	pods := []identity.Pod{
		{
			Namespace: "coffee", Name: "shop", UID: "1", Labels: map[string]string{"app": "coffeeshop"},
			Addresses: mustAddrs("10.244.2.10", "fd00:2::10"),
		},
		{
			Namespace: "coffee", Name: "pay", UID: "2", Labels: map[string]string{"app": "payment-processor", "role": "api"},
			Ports:     []identity.NamedPort{{Name: "my-http", Protocol: identity.TCP, Number: 8080}},
			Addresses: mustAddrs("10.244.1.10", "fd00:1::10"),
		},
		{
			Namespace: "tea", Name: "house", UID: "3", Labels: map[string]string{"app": "tea"},
			Ports:     []identity.NamedPort{{Name: "my-http", Protocol: identity.TCP, Number: 9090}},
			Addresses: mustAddrs("10.244.1.11"),
		},
	}
	attachments := []Attachment{
		{
			Pod: pods[1].Key(), UID: "2", Interface: "kith-0000000002", MAC: ruleset.MAC{2, 0, 0, 0, 0, 2},
			Addresses: pods[1].Addresses,
		},
		{
			Pod: pods[2].Key(), UID: "3", Interface: "kith-0000000003", MAC: ruleset.MAC{2, 0, 0, 0, 0, 3},
			Addresses: pods[2].Addresses,
		},
	}
	namespaces := []identity.Namespace{{Name: "coffee", Labels: map[string]string{"team": "a"}}, {Name: "tea", Labels: map[string]string{"team": "b"}}}
	return Input{Pods: pods, Namespaces: namespaces, Attachments: attachments, Network: twoNodeNetwork()}
}

// isolatingRules returns the rules for one direction of a policy, which isolates the pod in that direction. Without
// arguments, all traffic in that direction is denied.
func isolatingRules(rules ...policy.Rule) *policy.Rules {
	r := policy.Rules(rules)
	return &r
}

func tcpPorts(first, last uint16) policy.Port {
	return policy.Port{Protocol: identity.TCP, First: first, Last: last}
}

func TestNetworkPoliciesMatchGoldenRulesets(t *testing.T) {
	everyone := mustSelector(t, "*")
	shop := policy.Peer{OwnNamespace: true, Pods: mustSelector(t, "app=coffeeshop")}
	teamB := policy.Peer{Namespaces: mustSelector(t, "team=b"), Pods: everyone}
	httpPort := policy.Port{Protocol: identity.TCP, Name: "my-http"}
	block := policy.Peer{Block: &policy.IPBlock{CIDR: netip.MustParsePrefix("172.18.0.0/16"), Except: mustPrefixes("172.18.1.0/24")}}
	tests := []struct {
		name     string
		policies []policy.Policy
	}{
		{"deny-all", []policy.Policy{{Namespace: "coffee", Name: "deny-all", Subject: everyone, Ingress: isolatingRules()}}},
		{"default-deny", []policy.Policy{{Namespace: "coffee", Name: "default-deny", Subject: everyone, Ingress: isolatingRules(), Egress: isolatingRules()}}},
		{"api-allow", []policy.Policy{{
			Namespace: "coffee", Name: "api-allow", Subject: mustSelector(t, "app=payment-processor,role=api"),
			Ingress: isolatingRules(policy.Rule{Peers: []policy.Peer{shop}, AllPorts: true}),
		}}},
		{"named-port", []policy.Policy{{
			Namespace: "coffee", Name: "allow-hello", Subject: everyone,
			Ingress: isolatingRules(policy.Rule{Peers: []policy.Peer{shop}, Ports: []policy.Port{httpPort}}),
			Egress:  isolatingRules(policy.Rule{Peers: []policy.Peer{teamB, block}, Ports: []policy.Port{httpPort}}),
		}}},
		{"blocks", []policy.Policy{{
			Namespace: "coffee", Name: "blocks", Subject: everyone,
			Ingress: isolatingRules(policy.Rule{Peers: []policy.Peer{block}, AllPorts: true}),
			Egress:  isolatingRules(policy.Rule{Peers: []policy.Peer{block}, Ports: []policy.Port{tcpPorts(80, 80), tcpPorts(8000, 9000)}}),
		}}},
		{"ranges", []policy.Policy{
			{
				Namespace: "coffee", Name: "ranges", Subject: everyone,
				Ingress: isolatingRules(policy.Rule{Peers: []policy.Peer{teamB}, Ports: []policy.Port{tcpPorts(8000, 9000), tcpPorts(80, 80)}}),
			},
			{
				Namespace: "coffee", Name: "dns", Subject: everyone,
				Egress: isolatingRules(policy.Rule{AllPeers: true, Ports: []policy.Port{{Protocol: identity.UDP, First: 53, Last: 53}, {Protocol: identity.SCTP, First: 0, Last: 65535}}}),
			},
		}},
		{"allow-all", []policy.Policy{{
			Namespace: "coffee", Name: "allow-all", Subject: everyone, Ingress: isolatingRules(policy.Rule{AllPeers: true, AllPorts: true}),
		}}},
	}
	t.Run("none", func(t *testing.T) { checkGolden(t, "none.nft", Compile(coffeeCluster()).String()) })
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			in := coffeeCluster()
			in.Policies = tt.policies
			checkGoldenRuleset(t, tt.name, Compile(in))
		})
	}
}
