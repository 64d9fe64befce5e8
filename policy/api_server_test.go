package policy

import (
	"net/netip"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
)

func parseAddrs(texts ...string) (all []netip.Addr) {
	for _, text := range texts {
		all = append(all, netip.MustParseAddr(text))
	}
	return all
}

// clusterWithAPIServer returns a cluster whose API server runs on node control and on an external host. The only policy
// has rule r in both directions. The pod shop/impostor has the reserved label.
func clusterWithAPIServer(r Rule) Cluster {
	return Cluster{
		APIServer: []netip.AddrPort{netip.MustParseAddrPort("172.18.0.1:6443"), netip.MustParseAddrPort("203.0.113.1:8443")},
		Nodes: []Node{
			{Name: "control", Addresses: parseAddrs("172.18.0.1", "fc00::1"), UnverifiedIPs: parseAddrs("198.18.0.1"), MeshIPs: parseAddrs("10.244.1.1", "fd00:1::1")},
			{Name: "other", Addresses: parseAddrs("172.18.0.2"), UnverifiedIPs: parseAddrs("203.0.113.1"), MeshIPs: parseAddrs("10.244.2.1")},
			{Name: "worker", PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.244.3.0/24"), netip.MustParsePrefix("fd00:3::/64")}},
		},
		Namespaces: []identity.Namespace{{Name: "shop"}},
		Pods: []identity.Pod{
			{Namespace: "shop", Name: "web", Addresses: parseAddrs("10.244.3.2", "fd00:3::2")},
			{Namespace: "shop", Name: "impostor", Addresses: parseAddrs("10.244.3.3"), Labels: map[string]string{"kith.network/peer": "api-server"}},
		},
		Policies: []Policy{{Namespace: "shop", Name: "p", Subject: labels.Everything(), Ingress: &Rules{r}, Egress: &Rules{r}}},
	}
}

func tcpFlow(source, destination string) Flow {
	to := netip.MustParseAddrPort(destination)
	return Flow{Source: netip.MustParseAddr(source), Destination: to.Addr(), Protocol: identity.TCP, Port: to.Port()}
}

func apiServerRule(ports ...uint16) Rule {
	r := Rule{Peers: []Peer{{APIServer: true}}, AllPorts: len(ports) == 0}
	for _, p := range ports {
		r.Ports = append(r.Ports, Port{Protocol: identity.TCP, First: p, Last: p})
	}
	return r
}

func TestAPIServerPeerAllowsEgressOnlyToEndpointsOnTheirPort(t *testing.T) {
	for _, tc := range []struct {
		rule    Rule
		allowed string
	}{
		{apiServerRule(), "172.18.0.1:6443 203.0.113.1:8443"},
		{apiServerRule(443), "172.18.0.1:6443 203.0.113.1:8443"},
		{apiServerRule(6443, 10250), "172.18.0.1:6443"},
		{apiServerRule(80), ""},
	} {
		c := clusterWithAPIServer(tc.rule)
		for _, to := range strings.Fields("172.18.0.1:6443 203.0.113.1:8443 172.18.0.1:443 172.18.0.1:8443 172.18.0.1:10250 172.18.0.1:80 172.18.0.2:6443 10.244.1.1:6443 10.244.3.3:6443") {
			f := tcpFlow("10.244.3.2", to)
			if got, want := Decide(c, f).Egress.Allowed, strings.Contains(tc.allowed, to); got != want {
				t.Errorf("ports %v, destination %s: allowed is %t, want %t", tc.rule.Ports, to, got, want)
			}
			if f.Protocol = identity.UDP; Decide(c, f).Egress.Allowed {
				t.Errorf("ports %v: UDP to %s is allowed", tc.rule.Ports, to)
			}
		}
	}
}

func TestAPIServerPeerAllowsIngressFromEndpointsAndTheirVerifiedNodes(t *testing.T) {
	c := clusterWithAPIServer(apiServerRule(9443))
	for from, want := range map[string]bool{
		"172.18.0.1": true, "10.244.1.1": true, "fc00::1": true, "fd00:1::1": true, "203.0.113.1": true,
		"198.18.0.1": false, "172.18.0.2": false, "10.244.2.1": false, "10.244.3.3": false,
	} {
		to := "10.244.3.2"
		if strings.Contains(from, ":") {
			to = "[fd00:3::2]"
		}
		if got := Decide(c, tcpFlow(from, to+":9443")).Ingress.Allowed; got != want {
			t.Errorf("from %s: allowed is %t, want %t", from, got, want)
		}
		if Decide(c, tcpFlow(from, to+":6443")).Ingress.Allowed {
			t.Errorf("from %s: a port that the rule does not list is allowed", from)
		}
	}
}

func TestNearestExplainsWhyAPIServerPeerDoesNotMatch(t *testing.T) {
	c := clusterWithAPIServer(apiServerRule())
	for to, want := range map[string]string{
		"172.18.0.1:10250": "the port is 10250/TCP, but the rule allows 6443/TCP, the API server's port",
		"172.18.0.2:6443":  "node other (172.18.0.2) is not the API server (172.18.0.1:6443, 203.0.113.1:8443)",
	} {
		f := tcpFlow("10.244.3.2", to)
		if miss, _ := FindNearMiss(c, f, Decide(c, f).Egress); strings.Join(miss.Mismatches, "; ") != want {
			t.Errorf("to %s: got %q, want %q", to, miss.Mismatches, want)
		}
	}
}

func TestNetworkPolicyDomainReachesNeitherClusterNorWhatAdminDenies(t *testing.T) {
	c := clusterWithAPIServer(Rule{Peers: []Peer{{Domains: []Domain{"example.org"}}}, AllPorts: true})
	denied := Rule{Action: Deny, Peers: []Peer{{Block: &IPBlock{CIDR: netip.MustParsePrefix("192.0.2.128/25")}}}, AllPorts: true}
	c.Policies = append(c.Policies, Policy{Tier: Admin, Name: "guard", Namespaces: labels.Everything(), Subject: labels.Everything(), Egress: &Rules{denied}})
	for to, want := range map[string]bool{
		"192.0.2.1": true, "192.0.2.129": false, "10.244.3.3": false, "10.244.3.99": false, "172.18.0.1": false, "198.18.0.1": false, "10.244.1.1": false,
	} {
		c.DNSAnswers = []DNSAnswer{{Pod: c.Pods[0].Key(), Name: "example.org", Address: netip.MustParseAddr(to)}}
		if got := Decide(c, tcpFlow("10.244.3.2", to+":443")).Egress.Allowed; got != want {
			t.Errorf("example.org resolves to %s: allowed is %t, want %t", to, got, want)
		}
	}
}

// TestNamedPortDoesNotApplyToDomainThatResolvesToPod checks that Decide agrees with the compiler, which gives a domain
// only the numbered ports of its rule.
func TestNamedPortDoesNotApplyToDomainThatResolvesToPod(t *testing.T) {
	c := clusterWithAPIServer(Rule{})
	server := &c.Pods[1]
	server.Ports = []identity.NamedPort{{Name: "web", Protocol: identity.TCP, Number: 80}}
	c.DNSAnswers = []DNSAnswer{{Pod: c.Pods[0].Key(), Name: "example.org", Address: server.Addresses[0]}}
	rule := Rule{
		Action: Accept, Peers: []Peer{{Domains: []Domain{"example.org"}}},
		Ports: []Port{{Protocol: identity.TCP, Name: "web"}, {Protocol: identity.TCP, First: 81, Last: 81}},
	}
	c.Policies = append(c.Policies, Policy{Tier: Admin, Name: "names", Namespaces: labels.Everything(), Subject: labels.Everything(), Egress: &Rules{rule}})
	for port, want := range map[uint16]bool{80: false, 81: true} {
		if got := Decide(c, Flow{Source: c.Pods[0].Addresses[0], Destination: server.Addresses[0], Protocol: identity.TCP, Port: port}).Egress.Allowed; got != want {
			t.Errorf("port %d: allowed is %t, want %t", port, got, want)
		}
	}
}
