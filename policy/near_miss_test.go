package policy_test

import (
	"net/netip"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/random"
)

// TestNearMissIsReportedOnlyForDeniedFlows checks on random clusters that every near miss (the rule that came closest
// to allowing a flow) lists a mismatch, and that an allowed flow has no near miss.
func TestNearMissIsReportedOnlyForDeniedFlows(t *testing.T) {
	nearMisses := 0
	for s := range testscale.Seeds(t, 150) {
		r := random.New(s)
		c := random.Cluster(r)
		for range 40 {
			f := random.Flow(r, c)
			v := policy.Decide(c, f)
			for _, d := range []policy.Decision{v.Egress, v.Ingress} {
				m, found := policy.FindNearMiss(c, f, d)
				if d.Allowed && found {
					t.Fatalf("seed %d: %v is allowed, but got the near miss %+v", s, f, m)
				}
				if !found {
					continue
				}
				nearMisses++
				if len(m.Mismatches) == 0 || strings.Contains(strings.Join(m.Mismatches, ";"), "%!") {
					t.Fatalf("seed %d: %v is denied (%s), but the near miss %+v has no valid mismatch text\n%s", s, f, d.Reason, m, random.Describe(c))
				}
			}
		}
	}
	if nearMisses < 500 {
		t.Errorf("got %d near misses, want at least 500 for a meaningful test", nearMisses)
	}
}

func TestNearMissOfSameNamespacePeerComparesWithTheSubject(t *testing.T) {
	all := labels.Everything()
	rules := policy.Rules{
		{AllPorts: true, Peers: []policy.Peer{{OwnNamespace: true, Pods: labels.Set{"app": "web"}.AsSelector()}}},
		{Action: policy.Deny, AllPorts: true, AllPeers: true},
	}
	f := policy.Flow{Source: netip.MustParseAddr("10.244.0.2"), Destination: netip.MustParseAddr("10.244.0.3"), Protocol: identity.TCP, Port: 80}
	for want, client := range map[string]identity.Pod{
		"the namespace is blog, but the rule selects only the same namespace as shop/db": {Namespace: "blog", Name: "web", Labels: map[string]string{"app": "web"}},
		`pod shop/job has no label app, but the rule requires "web"`:                     {Namespace: "shop", Name: "job"},
	} {
		client.Addresses = []netip.Addr{f.Source}
		c := policy.Cluster{
			Namespaces: []identity.Namespace{{Name: "shop"}, {Name: "blog"}},
			Pods:       []identity.Pod{client, {Namespace: "shop", Name: "db", Addresses: []netip.Addr{f.Destination}}},
			Policies:   []policy.Policy{{Name: "floor", Tier: policy.Baseline, Namespaces: all, Subject: all, Ingress: &rules}},
		}
		m, _ := policy.FindNearMiss(c, f, policy.Decide(c, f).Ingress)
		if got := strings.Join(m.Mismatches, "; "); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestNearMissComparesClientWithCIDRsOfItsFamily(t *testing.T) {
	rule := func(cidrs ...string) policy.Rule {
		r := policy.Rule{AllPorts: true}
		for _, cidr := range cidrs {
			r.Peers = append(r.Peers, policy.Peer{Block: &policy.IPBlock{CIDR: netip.MustParsePrefix(cidr)}})
		}
		return r
	}
	const cidr4, cidr6 = "198.51.100.0/24", "2001:db8:1::/48"
	flow4 := policy.Flow{Source: netip.MustParseAddr("192.0.2.9"), Destination: netip.MustParseAddr("10.244.0.2"), Protocol: identity.TCP, Port: 80}
	flow6 := policy.Flow{Source: netip.MustParseAddr("2001:db8::9"), Destination: netip.MustParseAddr("fd00::2"), Protocol: identity.TCP, Port: 80}
	fromMesh := flow4
	fromMesh.Source = netip.MustParseAddr("10.244.1.1")
	for _, tt := range []struct {
		flow  policy.Flow
		rules policy.Rules
		want  string
	}{
		{flow6, policy.Rules{rule(cidr4, cidr6)}, "2001:db8::9 is not in " + cidr6},
		{flow4, policy.Rules{rule(cidr6, cidr4)}, "192.0.2.9 is not in " + cidr4},
		{flow6, policy.Rules{rule(cidr4), rule(cidr6), rule(cidr4)}, "2001:db8::9 is not in " + cidr6},
		{flow6, policy.Rules{rule("0.0.0.0/0")}, "2001:db8::9 is not in 0.0.0.0/0; the rule has only IPv4 CIDRs"},
		{fromMesh, policy.Rules{rule(cidr4)}, "192.0.2.1 is not in " + cidr4},
		{flow4, policy.Rules{rule("::/0")}, "192.0.2.9 is not in ::/0; the rule has only IPv6 CIDRs"},
	} {
		c := policy.Cluster{
			Nodes:      []policy.Node{{Name: "other", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.1")}, MeshIPs: []netip.Addr{fromMesh.Source}}},
			Namespaces: []identity.Namespace{{Name: "shop"}},
			Pods:       []identity.Pod{{Namespace: "shop", Name: "web", Addresses: []netip.Addr{flow4.Destination, flow6.Destination}}},
			Policies:   []policy.Policy{{Namespace: "shop", Name: "p", Subject: labels.Everything(), Ingress: &tt.rules}},
		}
		m, _ := policy.FindNearMiss(c, tt.flow, policy.Decide(c, tt.flow).Ingress)
		if got := strings.Join(m.Mismatches, "; "); got != tt.want {
			t.Errorf("got %q, want %q", got, tt.want)
		}
	}
}
