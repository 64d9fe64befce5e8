package sim

import (
	"net/netip"
	"testing"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// TestUnverifiedNodeIPsMatchOnlyDenyRules checks that an IP that appears only in a Node's status matches the node peers
// of Deny rules, but not those of Accept or Pass rules.
func TestUnverifiedNodeIPsMatchOnlyDenyRules(t *testing.T) {
	unverified, vouched := netip.MustParseAddr("203.0.113.9"), netip.MustParseAddr("172.18.0.1")
	rule := func(a policy.Action, p policy.Peer) policy.Rule {
		return policy.Rule{Action: a, Peers: []policy.Peer{p}, AllPorts: true}
	}
	nodes, all := policy.Peer{Nodes: labels.Everything()}, policy.Peer{Block: &policy.IPBlock{CIDR: netip.MustParsePrefix("0.0.0.0/0")}}
	for _, tt := range []struct {
		name                             string
		rules                            policy.Rules
		allowsUnverified, allowsVerified bool
	}{
		{"Accept rule", policy.Rules{rule(policy.Accept, nodes), rule(policy.Deny, all)}, false, true},
		{"Pass rule", policy.Rules{rule(policy.Pass, nodes), rule(policy.Deny, all)}, false, true},
		{"Deny rule", policy.Rules{rule(policy.Deny, nodes)}, false, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			pod := identity.Pod{Namespace: "a", Name: "p", UID: "1", Node: "one", Addresses: []netip.Addr{netip.MustParseAddr("10.244.1.5")}}
			c := policy.Cluster{
				Namespaces: []identity.Namespace{{Name: "a"}}, Pods: []identity.Pod{pod},
				Nodes: []policy.Node{
					{Name: "one", PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.244.1.0/24")}},
					{Name: "two", PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.244.2.0/24")}, Addresses: []netip.Addr{vouched}, UnverifiedIPs: []netip.Addr{unverified}},
				},
				Policies: []policy.Policy{{Name: "p", Tier: policy.Admin, Namespaces: labels.Everything(), Subject: labels.Everything(), Egress: &tt.rules}},
			}
			for to, want := range map[netip.Addr]bool{unverified: tt.allowsUnverified, vouched: tt.allowsVerified} {
				f := policy.Flow{Source: pod.Addresses[0], Destination: to, Protocol: identity.TCP, Port: 80}
				got, trace, err := compileCluster(c).SimulateFlow(f)
				if err != nil || got != want || policy.Decide(c, f).Allowed != want {
					t.Errorf("to %s: %t by %s (%v), want %t", to, got, trace, err, want)
				}
			}
		})
	}
}
