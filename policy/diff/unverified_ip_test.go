package diff

import (
	"net/netip"
	"testing"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

func TestUnverifiedIPInPodCIDRDoesNotAffectOtherNodes(t *testing.T) {
	ips := func(s string) []netip.Addr { return []netip.Addr{netip.MustParseAddr(s)} }
	cidrs := func(s string) []netip.Prefix { return []netip.Prefix{netip.MustParsePrefix(s)} }
	before := policy.Cluster{
		Namespaces: []identity.Namespace{{Name: "a"}, {Name: "b"}},
		Nodes: []policy.Node{
			{Name: "n1", PodCIDRs: cidrs("10.244.1.0/24"), UnverifiedIPs: ips("198.18.0.1")},
			{Name: "n2", PodCIDRs: cidrs("10.244.2.0/24"), UnverifiedIPs: ips("10.244.2.3")},
		},
		Pods: []identity.Pod{{Namespace: "a", Name: "p", Addresses: ips("10.244.2.5")}, {Namespace: "b", Name: "p", Addresses: ips("10.244.1.5")}},
		// This policy only separates the pods and the node IPs into different groups.
		Policies: []policy.Policy{{Namespace: "a", Name: "out", Subject: labels.Everything(), Egress: &policy.Rules{
			{AllPorts: true, Peers: []policy.Peer{{Block: &policy.IPBlock{CIDR: cidrs("198.18.0.0/24")[0]}}}},
		}}},
	}
	after := before
	after.Policies = append(before.Policies[:1:1], policy.Policy{Name: "deny", Tier: policy.Admin, Namespaces: labels.Everything(), Subject: labels.Everything(), Ingress: &policy.Rules{
		{Action: policy.Deny, Peers: []policy.Peer{{Namespaces: labels.Everything(), Pods: labels.Everything()}}, AllPorts: true},
	}})
	d := newDiffChecker(before, after, ByCause)
	for _, from := range d.endpoints[2:4] {
		t.Run(from.Name, func(t *testing.T) {
			for _, to := range d.endpoints[:2] {
				if _, _, err := d.checkPair(from, to, []policy.Flow{{Protocol: identity.TCP, Port: 80}}); err != nil {
					t.Error(err)
				}
			}
		})
	}
}

func TestNamedPortDenyToUnverifiedNodeIPInPodCIDRIsReported(t *testing.T) {
	podIP, nodeIP := netip.MustParseAddr("10.244.1.5"), netip.MustParseAddr("10.244.1.2")
	before := policy.Cluster{
		Namespaces: []identity.Namespace{{Name: "a"}},
		Nodes:      []policy.Node{{Name: "n", PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.244.1.0/24")}, UnverifiedIPs: []netip.Addr{nodeIP}}},
		Pods:       []identity.Pod{{Namespace: "a", Name: "p", Addresses: []netip.Addr{podIP}}},
	}
	after := before
	after.Policies = []policy.Policy{{Name: "deny", Tier: policy.Admin, Namespaces: labels.Everything(), Subject: labels.Everything(), Egress: &policy.Rules{
		{Action: policy.Deny, Peers: []policy.Peer{{Namespaces: labels.Everything(), Pods: labels.Everything()}}, Ports: []policy.Port{{Protocol: identity.TCP, Name: "http"}}},
	}}}
	f := policy.Flow{Source: podIP, Destination: nodeIP, Protocol: identity.TCP, Port: 443}
	if !policy.Decide(before, f).Allowed || policy.Decide(after, f).Allowed {
		t.Fatal("Decide does not change from allowed to denied")
	}
	r := CompareExisting(before, after, ByCause)
	for _, l := range r.Lines {
		if l.covers(Flow{r.Endpoints[0], r.Endpoints[1], identity.TCP, 443, "IPv4"}) {
			return
		}
	}
	t.Errorf("none of %d lines covers a/p to %s on 443/TCP, which Decide now denies", len(r.Lines), nodeIP)
}
