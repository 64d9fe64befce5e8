//go:build kernel

package datapathtest

import (
	"io"
	"net/netip"
	"testing"

	"github.com/google/nftables"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
)

func allowCIDR(cidr string, ports ...policy.Port) policy.Rule {
	return policy.Rule{Peers: []policy.Peer{{Block: &policy.IPBlock{CIDR: netip.MustParsePrefix(cidr)}}}, AllPorts: len(ports) == 0, Ports: ports}
}

func adminPolicy(action policy.Action, r policy.Rule) policy.Policy {
	r.Action = action
	return policy.Policy{Tier: policy.Admin, Name: "admin", Namespaces: labels.Everything(), Subject: labels.Everything(), Egress: &policy.Rules{r}}
}

// serveOnNode starts a TCP and a UDP echo server at each address.
func (l *lab) serveOnNode(addresses ...netip.AddrPort) {
	kithtest.InNamespace(l, l.router.ns, func() {
		for _, a := range addresses {
			l.serveTCP(a)
			l.serveUDP(a)
		}
	})
}

// checkFromPod0 connects from pod0 to an IPv4 address over UDP and TCP.
func (l *lab) checkFromPod0(name string, to netip.AddrPort, want shouldPass) {
	l.Helper()
	for _, protocol := range []identity.Protocol{identity.UDP, identity.TCP} {
		f := l.newFlow(l.pods[0].endpoint, l.router.endpoint, 0, protocol, to.Port())
		f.Destination = to.Addr()
		if got := l.connects(f, want.timeout()); got != bool(want) {
			l.Errorf("%s: %s %s: got an answer: %t, want %t", name, to, protocol, got, want)
		}
	}
}

//kith:quick
//kith:guest
func TestDefaultDenyClosesOwnNodeButNotProbes(t *testing.T) {
	l := newLab(t)
	l.startEchoServers()
	pod, node := l.pods[0].endpoint, l.router.endpoint
	l.enforcePolicies()
	open := l.openTCP(l.newFlow(pod, node, 0, identity.TCP, 10250))
	go func() { _, _ = io.Copy(open.server, open.server) }()
	l.enforcePolicies(isolatingPolicy("pod0", policy.Egress), isolatingPolicy("pod0", policy.Ingress))
	if echoSucceeds(open.client, shortTimeout) {
		t.Error("got an answer on a connection that was open before the default deny")
	}
	var flows []testFlow
	for family := range 2 {
		for _, protocol := range []identity.Protocol{identity.UDP, identity.TCP} {
			flows = append(flows, l.newFlow(pod, node, family, protocol, 80), l.newFlow(node, pod, family, protocol, 80))
		}
	}
	for _, f := range l.findMismatches(flows, func(f testFlow) bool { return f.from.name == node.name }) {
		t.Errorf("%s: got the wrong verdict, want only connections from the node", f)
	}
}

//kith:guest
func TestDNSCacheAnswersOnlyPodsThatMayUseClusterDNS(t *testing.T) {
	l := newLab(t)
	l.addNodeLocalDNSIP()
	l.startEchoServers()
	cache := netip.AddrPortFrom(netip.MustParseAddr(nodeLocalDNSIP), 53)
	l.serveOnNode(cache)
	c := l.cluster()
	c.Namespaces = append(c.Namespaces, identity.Namespace{Name: "kube-system"})
	c.Pods[1].Namespace, c.Pods[1].Labels = "kube-system", map[string]string{"k8s-app": "kube-dns", "app": "coredns"}
	enforce := func(policies ...policy.Policy) {
		c.Policies = policies
		l.enforce(c, l.attachments())
	}
	isolated := func(rules ...policy.Rule) policy.Policy { return isolatingPolicy("pod0", policy.Egress, rules...) }

	enforce(isolated(allowPod("coredns")))
	l.checkFromPod0("a resolver that is no cache", cache, false)
	l.notrackPodToNode()
	l.checkFromPod0("the DNS pods", cache, true)
	l.checkFromPod0("another port of the cache", netip.AddrPortFrom(cache.Addr(), 80), false)
	for _, tt := range []struct {
		name     string
		policies []policy.Policy
		want     shouldPass
	}{
		{"default deny", []policy.Policy{isolated()}, false},
		{"other pods", []policy.Policy{isolated(allowPod("pod2"))}, false},
		{"the cache's IP", []policy.Policy{isolated(allowCIDR(nodeLocalDNSIP + "/32"))}, true},
		{"an Admin Accept", []policy.Policy{isolated(), adminPolicy(policy.Accept, allowPod("coredns"))}, true},
		{"an Admin Deny", []policy.Policy{adminPolicy(policy.Deny, allowPod("coredns"))}, false},
	} {
		enforce(tt.policies...)
		l.checkFromPod0(tt.name, cache, tt.want)
	}
}

// TestRedirectedDNSIsEvaluatedByDialedAddress sets the node up as kind does.
//
//kith:guest
func TestRedirectedDNSIsEvaluatedByDialedAddress(t *testing.T) {
	l := newLab(t)
	dialed, resolver := netip.MustParseAddrPort("198.51.100.1:53"), netip.MustParseAddrPort("127.0.0.11:41234")
	proxied := netip.AddrPortFrom(dialed.Addr(), 80)
	l.serveOnNode(resolver)
	l.setSysctls(l.router, "1", "ipv4/conf/all/route_localnet")
	nat := l.addForeignChain("kind", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, -100)
	for _, protocol := range []identity.Protocol{identity.UDP, identity.TCP} {
		nat.addDNAT(protocol, dialed, resolver)
		nat.addDNAT(protocol, proxied, resolver)
	}
	must(t, "redirect", nat.conn.Flush())
	isolated := func(rules ...policy.Rule) policy.Policy { return isolatingPolicy("pod0", policy.Egress, rules...) }
	dns := []policy.Port{singlePort(identity.UDP, 53), singlePort(identity.TCP, 53)}
	for _, tt := range []struct {
		name     string
		policies []policy.Policy
		want     shouldPass
	}{
		{"no policy", nil, true},
		{"default deny", []policy.Policy{isolated()}, false},
		{"the dialed address", []policy.Policy{isolated(allowCIDR("198.51.100.1/32", dns...))}, true},
		{"port 53 anywhere", []policy.Policy{isolated(policy.Rule{AllPeers: true, Ports: dns})}, true},
		{"another port", []policy.Policy{isolated(allowCIDR("198.51.100.1/32", singlePort(identity.UDP, 80)))}, false},
		{"a range with only the loopback address", []policy.Policy{isolated(allowCIDR("0.0.0.0/1"))}, false},
		{"an Admin Accept", []policy.Policy{isolated(), adminPolicy(policy.Accept, allowCIDR("198.51.100.1/32"))}, true},
		{"an Admin Deny", []policy.Policy{adminPolicy(policy.Deny, allowCIDR("198.51.100.1/32"))}, false},
	} {
		l.enforcePolicies(tt.policies...)
		l.checkFromPod0(tt.name, dialed, tt.want)
	}
	l.enforcePolicies(isolated(allowCIDR("198.51.100.1/32")))
	l.checkFromPod0("a proxy on another port", proxied, false)
}
