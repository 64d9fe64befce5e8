package policy_test

import (
	"net/netip"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

func addr(s string) netip.Addr { return netip.MustParseAddr(s) }

func prefix(s string) netip.Prefix { return netip.MustParsePrefix(s) }

func mustParseSelector(t *testing.T, s string) labels.Selector {
	t.Helper()
	sel, err := labels.Parse(s)
	if err != nil {
		t.Fatal(err)
	}
	return sel
}

func newPod(namespace, name, address string, l map[string]string, ports ...identity.NamedPort) identity.Pod {
	return identity.Pod{Namespace: namespace, Name: name, UID: name, Labels: l, Ports: ports, Addresses: []netip.Addr{addr(address)}}
}

// testCluster returns two nodes with the pods shop and bar in namespace coffee, and the pod thief in namespace den.
func testCluster() policy.Cluster {
	return policy.Cluster{
		Namespaces: []identity.Namespace{{Name: "coffee", Labels: map[string]string{"team": "a"}}, {Name: "den"}},
		Pods: []identity.Pod{
			newPod("coffee", "shop", "10.244.1.5", map[string]string{"app": "shop"}),
			newPod("coffee", "bar", "10.244.2.5", map[string]string{"app": "bar"}, identity.NamedPort{Name: "web", Protocol: identity.TCP, Number: 8080}),
			newPod("den", "thief", "10.244.2.6", map[string]string{"app": "shop"}, identity.NamedPort{Name: "web", Protocol: identity.TCP, Number: 9090}),
		},
		Nodes: []policy.Node{
			{Name: "one", PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.244.1.0/24")}, Addresses: []netip.Addr{addr("172.18.0.1")}, MeshIPs: []netip.Addr{addr("10.244.1.1")}},
			{Name: "two", PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.244.2.0/24")}, Addresses: []netip.Addr{addr("172.18.0.2")}, MeshIPs: []netip.Addr{addr("10.244.2.1")}},
		},
	}
}

func tcpPortRange(first, last uint16) policy.Port {
	return policy.Port{Protocol: identity.TCP, First: first, Last: last}
}

// policyForBarPod returns a NetworkPolicy that isolates the pod coffee/bar in direction d, with the given rules.
func policyForBarPod(t *testing.T, d policy.Direction, rules ...policy.Rule) policy.Policy {
	p := policy.Policy{Namespace: "coffee", Name: "bar", Subject: mustParseSelector(t, "app=bar")}
	r := policy.Rules(rules)
	if d == policy.Egress {
		p.Egress = &r
	} else {
		p.Ingress = &r
	}
	return p
}

func TestDecideReturnsVerdictAndReasonForNetworkPolicies(t *testing.T) {
	shop := policy.Peer{OwnNamespace: true, Pods: mustParseSelector(t, "app=shop")}
	anyShop := policy.Peer{Namespaces: labels.Everything(), Pods: mustParseSelector(t, "app=shop")}
	block := func(cidr string, except ...string) policy.Peer {
		b := policy.IPBlock{CIDR: netip.MustParsePrefix(cidr)}
		for _, e := range except {
			b.Except = append(b.Except, netip.MustParsePrefix(e))
		}
		return policy.Peer{Block: &b}
	}
	web := policy.Port{Protocol: identity.TCP, Name: "web"}
	all := func(peers ...policy.Peer) policy.Rule { return policy.Rule{Peers: peers, AllPorts: true} }
	tests := []struct {
		name      string
		policies  []policy.Policy
		from, to  string
		protocol  identity.Protocol
		port      uint16
		want      bool
		direction policy.Direction
		reason    string
	}{
		{"no policy", nil, "10.244.1.5", "10.244.2.5", identity.TCP, 80, true, policy.Ingress, "no policy isolates coffee/bar for ingress"},
		{"no rules", []policy.Policy{policyForBarPod(t, policy.Ingress)}, "10.244.1.5", "10.244.2.5", identity.TCP, 80, false, policy.Ingress, "coffee/bar is isolated for ingress by coffee/bar and no rule allows it"},
		{"ingress does not isolate egress", []policy.Policy{policyForBarPod(t, policy.Ingress)}, "10.244.2.5", "10.244.1.5", identity.TCP, 80, true, policy.Egress, "no policy isolates coffee/bar for egress"},
		{"zero rule", []policy.Policy{policyForBarPod(t, policy.Ingress, policy.Rule{})}, "10.244.1.5", "10.244.2.5", identity.TCP, 80, false, policy.Ingress, "coffee/bar is isolated for ingress by coffee/bar and no rule allows it"},
		{"own namespace", []policy.Policy{policyForBarPod(t, policy.Ingress, all(shop))}, "10.244.1.5", "10.244.2.5", identity.TCP, 80, true, policy.Ingress, "ingress rule 0 of coffee/bar"},
		{"same labels in another namespace", []policy.Policy{policyForBarPod(t, policy.Ingress, all(shop))}, "10.244.2.6", "10.244.2.5", identity.TCP, 80, false, policy.Ingress, "coffee/bar is isolated for ingress by coffee/bar and no rule allows it"},
		{"every namespace", []policy.Policy{policyForBarPod(t, policy.Ingress, policy.Rule{}, all(anyShop))}, "10.244.2.6", "10.244.2.5", identity.TCP, 80, true, policy.Ingress, "ingress rule 1 of coffee/bar"},
		{"external IP does not match an all-pods selector", []policy.Policy{policyForBarPod(t, policy.Ingress, all(policy.Peer{Namespaces: labels.Everything(), Pods: labels.Everything()}))}, "203.0.113.7", "10.244.2.5", identity.TCP, 80, false, policy.Ingress, "coffee/bar is isolated for ingress by coffee/bar and no rule allows it"},
		{"named port of the subject", []policy.Policy{policyForBarPod(t, policy.Ingress, policy.Rule{AllPeers: true, Ports: []policy.Port{web}})}, "10.244.1.5", "10.244.2.5", identity.TCP, 8080, true, policy.Ingress, "ingress rule 0 of coffee/bar"},
		{"named port of the destination", []policy.Policy{policyForBarPod(t, policy.Egress, policy.Rule{AllPeers: true, Ports: []policy.Port{web}})}, "10.244.2.5", "10.244.2.6", identity.TCP, 9090, true, policy.Egress, "egress rule 0 of coffee/bar"},
		{"egress named port does not use the source pod's number", []policy.Policy{policyForBarPod(t, policy.Egress, policy.Rule{AllPeers: true, Ports: []policy.Port{web}})}, "10.244.2.5", "10.244.2.6", identity.TCP, 8080, false, policy.Egress, "coffee/bar is isolated for egress by coffee/bar and no rule allows it"},
		{"end of a range", []policy.Policy{policyForBarPod(t, policy.Ingress, policy.Rule{AllPeers: true, Ports: []policy.Port{tcpPortRange(80, 90)}})}, "10.244.1.5", "10.244.2.5", identity.TCP, 90, true, policy.Ingress, "ingress rule 0 of coffee/bar"},
		{"after a range", []policy.Policy{policyForBarPod(t, policy.Ingress, policy.Rule{AllPeers: true, Ports: []policy.Port{tcpPortRange(80, 90)}})}, "10.244.1.5", "10.244.2.5", identity.TCP, 91, false, policy.Ingress, "coffee/bar is isolated for ingress by coffee/bar and no rule allows it"},
		{"other protocol", []policy.Policy{policyForBarPod(t, policy.Ingress, policy.Rule{AllPeers: true, Ports: []policy.Port{tcpPortRange(80, 90)}})}, "10.244.1.5", "10.244.2.5", identity.UDP, 80, false, policy.Ingress, "coffee/bar is isolated for ingress by coffee/bar and no rule allows it"},
		{"ICMP against a rule with ports", []policy.Policy{policyForBarPod(t, policy.Ingress, policy.Rule{AllPeers: true, Ports: []policy.Port{tcpPortRange(0, 65535)}})}, "10.244.1.5", "10.244.2.5", 1, 0, false, policy.Ingress, "coffee/bar is isolated for ingress by coffee/bar and no rule allows it"},
		{"ICMP against a rule for all ports", []policy.Policy{policyForBarPod(t, policy.Ingress, all(shop))}, "10.244.1.5", "10.244.2.5", 1, 0, true, policy.Ingress, "ingress rule 0 of coffee/bar"},
		{"pod in a block", []policy.Policy{policyForBarPod(t, policy.Ingress, all(block("10.244.1.0/24")))}, "10.244.1.5", "10.244.2.5", identity.TCP, 80, true, policy.Ingress, "ingress rule 0 of coffee/bar"},
		{"pod in a block's exception", []policy.Policy{policyForBarPod(t, policy.Ingress, all(block("10.244.0.0/16", "10.244.1.4/30")))}, "10.244.1.5", "10.244.2.5", identity.TCP, 80, false, policy.Ingress, "coffee/bar is isolated for ingress by coffee/bar and no rule allows it"},
		{"pod to its own IP", []policy.Policy{policyForBarPod(t, policy.Ingress), policyForBarPod(t, policy.Egress)}, "10.244.2.5", "10.244.2.5", identity.TCP, 80, true, policy.Ingress, "traffic from a pod to its own IP stays inside the pod: no policy applies"},
		{"own node", []policy.Policy{policyForBarPod(t, policy.Ingress)}, "172.18.0.2", "10.244.2.5", identity.TCP, 80, true, policy.Ingress, "a pod's own node may always reach it"},
		{"own node under its mesh address", []policy.Policy{policyForBarPod(t, policy.Ingress)}, "10.244.2.1", "10.244.2.5", identity.TCP, 80, true, policy.Ingress, "a pod's own node may always reach it"},
		{"other node", []policy.Policy{policyForBarPod(t, policy.Ingress)}, "172.18.0.1", "10.244.2.5", identity.TCP, 80, false, policy.Ingress, "coffee/bar is isolated for ingress by coffee/bar and no rule allows it"},
		{"other node in a block", []policy.Policy{policyForBarPod(t, policy.Ingress, all(block("172.18.0.1/32")))}, "172.18.0.1", "10.244.2.5", identity.TCP, 80, true, policy.Ingress, "ingress rule 0 of coffee/bar"},
		{"other node's mesh IP matches a block with its node IP", []policy.Policy{policyForBarPod(t, policy.Ingress, all(block("172.18.0.1/32")))}, "10.244.1.1", "10.244.2.5", identity.TCP, 80, true, policy.Ingress, "ingress rule 0 of coffee/bar"},
		{"other node's mesh IP when its node IP is excepted", []policy.Policy{policyForBarPod(t, policy.Ingress, all(block("0.0.0.0/0", "172.18.0.0/16")))}, "10.244.1.1", "10.244.2.5", identity.TCP, 80, false, policy.Ingress, "coffee/bar is isolated for ingress by coffee/bar and no rule allows it"},
		{"other node's mesh IP does not match a pod CIDR block", []policy.Policy{policyForBarPod(t, policy.Ingress, all(block("10.244.0.0/16")))}, "10.244.1.1", "10.244.2.5", identity.TCP, 80, false, policy.Ingress, "coffee/bar is isolated for ingress by coffee/bar and no rule allows it"},
		{"to a mesh IP when its node IP is excepted", []policy.Policy{policyForBarPod(t, policy.Egress, all(block("0.0.0.0/0", "172.18.0.0/16")))}, "10.244.2.5", "10.244.1.1", identity.TCP, 10250, false, policy.Egress, "coffee/bar is isolated for egress by coffee/bar and no rule allows it"},
		{"link-local", []policy.Policy{policyForBarPod(t, policy.Egress)}, "10.244.2.5", "169.254.20.10", identity.UDP, 53, false, policy.Egress, "coffee/bar is isolated for egress by coffee/bar and no rule allows it"},
		{"from a link-local address", []policy.Policy{policyForBarPod(t, policy.Ingress)}, "169.254.20.10", "10.244.2.5", identity.UDP, 53, true, policy.Ingress, "a pod's own node may always reach it"},
		{"to the cloud metadata IP", []policy.Policy{policyForBarPod(t, policy.Egress)}, "10.244.2.5", "169.254.169.254", identity.TCP, 80, false, policy.Egress, "coffee/bar is isolated for egress by coffee/bar and no rule allows it"},
		{"not a pod", []policy.Policy{policyForBarPod(t, policy.Ingress)}, "10.244.2.5", "203.0.113.7", identity.TCP, 80, true, policy.Ingress, "203.0.113.7 is not a pod: no policy applies"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			c := testCluster()
			c.Policies = tt.policies
			v := policy.Decide(c, policy.Flow{Source: addr(tt.from), Destination: addr(tt.to), Protocol: tt.protocol, Port: tt.port})
			d := v.Ingress
			if tt.direction == policy.Egress {
				d = v.Egress
			}
			if v.Allowed != tt.want || d.Allowed != tt.want {
				t.Errorf("allowed is %t, %s alone %t, want %t", v.Allowed, tt.direction, d.Allowed, tt.want)
			}
			if diff := cmp.Diff(tt.reason, d.Reason); diff != "" {
				t.Errorf("reason (-want +got)\n%s", diff)
			}
		})
	}
}

func TestDecideRequiresEgressAndIngressToAllow(t *testing.T) {
	everyone := policy.Rules{{AllPeers: true, AllPorts: true}}
	nobody := policy.Rules{}
	for _, tt := range []struct {
		egress, ingress *policy.Rules
		want            bool
	}{{&everyone, &everyone, true}, {&everyone, &nobody, false}, {&nobody, &everyone, false}, {nil, &everyone, true}, {&nobody, nil, false}} {
		c := testCluster()
		c.Policies = []policy.Policy{
			{Namespace: "coffee", Name: "out", Subject: mustParseSelector(t, "app=shop"), Egress: tt.egress},
			{Namespace: "coffee", Name: "in", Subject: mustParseSelector(t, "app=bar"), Ingress: tt.ingress},
		}
		v := policy.Decide(c, policy.Flow{Source: addr("10.244.1.5"), Destination: addr("10.244.2.5"), Protocol: identity.TCP, Port: 80})
		if v.Allowed != tt.want {
			t.Errorf("egress %v, ingress %v: got allowed %t, want %t", tt.egress, tt.ingress, v.Allowed, tt.want)
		}
	}
}

func TestDecideAttributesReusedIPToNewestPod(t *testing.T) {
	c := testCluster()
	ghost := newPod("coffee", "ghost", "10.244.2.6", map[string]string{"app": "shop"})
	c.Pods[2].Created, ghost.Created = time.Unix(2, 0), time.Unix(1, 0)
	c.Pods = append(c.Pods, ghost)
	c.Policies = []policy.Policy{policyForBarPod(t, policy.Ingress, policy.Rule{AllPorts: true, Peers: []policy.Peer{{OwnNamespace: true, Pods: labels.Everything()}}})}
	if v := policy.Decide(c, policy.Flow{Source: addr("10.244.2.6"), Destination: addr("10.244.2.5"), Protocol: identity.TCP, Port: 80}); v.Allowed {
		t.Errorf("got %+v, want a denial: the IP's previous pod must not count", v.Ingress)
	}
}

func TestDecideIgnoresPodOfUnknownNamespace(t *testing.T) {
	c := testCluster()
	c.Namespaces = c.Namespaces[:1]
	c.Policies = []policy.Policy{policyForBarPod(t, policy.Ingress, policy.Rule{AllPorts: true, Peers: []policy.Peer{{Namespaces: mustParseSelector(t, "!team"), Pods: labels.Everything()}}})}
	if v := policy.Decide(c, policy.Flow{Source: addr("10.244.2.6"), Destination: addr("10.244.2.5"), Protocol: identity.TCP, Port: 80}); v.Allowed {
		t.Errorf("got %+v, want a denial: an unknown namespace must not match as if it had no labels", v.Ingress)
	}
}

func TestSecondaryAddressIsLocalOnlyToItsNodesPods(t *testing.T) {
	pod, floating := addr("10.244.2.5"), addr("192.0.2.100")
	for i := range testCluster().Nodes {
		c := testCluster()
		c.Policies, c.Nodes[i].SecondaryIPs = []policy.Policy{policyForBarPod(t, policy.Ingress)}, []netip.Addr{floating}
		want := c.Nodes[i].PodCIDRs[0].Contains(pod)
		if v := policy.Decide(c, policy.Flow{Source: floating, Destination: pod, Protocol: identity.TCP, Port: 6443}); v.Allowed != want {
			t.Errorf("address on %s: got %+v, want allowed: %t", c.Nodes[i].Name, v.Ingress, want)
		}
	}
}
