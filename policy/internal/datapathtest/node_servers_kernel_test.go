//go:build kernel

package datapathtest

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"syscall"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/moby/ipvs"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
)

// TestIPVSServiceOnOwnNodeMatchesTargetPort sets up the Service default/kubernetes on a control plane node. IPVS
// rewrites the source port of a local server's replies before the output chain sees them.
//
//kith:guest
func TestIPVSServiceOnOwnNodeMatchesTargetPort(t *testing.T) {
	requireIPVS(t)
	l := newLab(t)
	l.startEchoServers()
	l.addIPVSServices()
	handle, err := ipvs.New(fmt.Sprintf("/proc/self/fd/%d", int(l.router.ns)))
	must(t, "open IPVS", err)
	defer handle.Close()
	for family, node := range localNodeIPs {
		service := netip.AddrPortFrom(serviceIPFor(l.pods[1].addresses[family]), 443)
		l.addVirtualServer(handle, service, netip.AddrPortFrom(node, 80))
		toNode := []policy.Peer{{Block: &policy.IPBlock{CIDR: hostPrefix(node)}}}
		for name, r := range map[string]policy.Rule{
			"all ports":       {Peers: toNode, AllPorts: true},
			"the target port": {Peers: toNode, Ports: []policy.Port{singlePort(identity.TCP, 80), singlePort(identity.UDP, 80)}},
		} {
			l.enforcePolicies(isolatingPolicy("pod0", policy.Egress, r))
			for _, protocol := range []identity.Protocol{identity.TCP, identity.UDP} {
				f := l.newFlow(l.pods[0].endpoint, l.router.endpoint, family, protocol, 80)
				f.Destination, f.serviceAddr = node, service
				if !l.connects(f, longTimeout) {
					t.Errorf("a rule for %s of %s: got no answer from %s %s", name, node, service, protocol)
				}
			}
		}
	}
}

// notrackLikeNodeLocalDNS adds the UDP rules that NodeLocal DNSCache adds to the raw table.
func (l *lab) notrackLikeNodeLocalDNS(cache netip.Addr) {
	for _, c := range []struct {
		name                   string
		hook                   *nftables.ChainHook
		addrOffset, portOffset uint32
	}{{"queries", nftables.ChainHookPrerouting, 16, 2}, {"answers", nftables.ChainHookOutput, 12, 0}} {
		a := l.addForeignChain(c.name, nftables.ChainTypeFilter, c.hook, -300)
		a.addRule(
			&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1}, &expr.Cmp{Register: 1, Data: []byte{byte(identity.UDP)}},
			&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: c.addrOffset, Len: 4}, &expr.Cmp{Register: 1, Data: cache.AsSlice()},
			&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: c.portOffset, Len: 2}, &expr.Cmp{Register: 1, Data: []byte{0, 53}},
			&expr.Notrack{})
		must(l, "add "+c.name, a.conn.Flush())
	}
}

func TestStoppedDNSCacheRefusesAllowedQuery(t *testing.T) {
	l := newLab(t)
	l.addNodeLocalDNSIP()
	cache := netip.MustParseAddr(nodeLocalDNSIP)
	l.notrackLikeNodeLocalDNS(cache)
	everyPod := policy.Rule{Peers: []policy.Peer{{Namespaces: labels.Everything(), Pods: labels.Everything()}}, AllPorts: true}
	for name, policies := range map[string][]policy.Policy{"no policy": nil, "a rule for DNS": {isolatingPolicy("pod0", policy.Egress, everyPod)}} {
		l.enforcePolicies(policies...)
		var conn net.Conn
		var err error
		kithtest.InNamespace(t, l.pods[0].ns, func() { conn, err = net.Dial("udp", netip.AddrPortFrom(cache, 53).String()) })
		must(t, "dial", err)
		defer conn.Close()
		must(t, "set a deadline", conn.SetDeadline(time.Now().Add(longTimeout)))
		_, _ = conn.Write([]byte("query"))
		if _, err = conn.Read(make([]byte, 16)); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("%s: got %v, want a refusal", name, err)
		}
	}
}

func TestDNSCacheOutlivesDNSPods(t *testing.T) {
	l := newLab(t)
	l.addNodeLocalDNSIP()
	cache := netip.MustParseAddr(nodeLocalDNSIP)
	kithtest.InNamespace(t, l.router.ns, func() { l.serveUDP(netip.AddrPortFrom(cache, 53)) })
	l.notrackLikeNodeLocalDNS(cache)
	podRange := policy.Rule{Peers: []policy.Peer{{Block: &policy.IPBlock{CIDR: netip.MustParsePrefix("10.244.0.0/16")}}}, AllPorts: true}
	for _, tt := range []struct {
		name   string
		labels map[string]string
		rule   policy.Rule
	}{
		{"usual DNS pods", map[string]string{"k8s-app": "kube-dns", "app": "coredns"}, allowPod("coredns")},
		{"DNS pods with another label", map[string]string{"k8s-app": "coredns", "app": "coredns"}, allowPod("coredns")},
		{"no DNS pod, and a rule for the pod range", nil, podRange},
	} {
		c := l.cluster()
		c.Namespaces = append(c.Namespaces, identity.Namespace{Name: "kube-system"})
		c.Pods[1].Namespace, c.Pods[1].Labels = "kube-system", tt.labels
		c.Policies = []policy.Policy{isolatingPolicy("pod0", policy.Egress, tt.rule)}
		l.enforce(c, l.attachments())
		f := l.newFlow(l.pods[0].endpoint, l.router.endpoint, 0, identity.UDP, 53)
		if f.Destination = cache; !l.connects(f, longTimeout) {
			t.Errorf("%s: got no answer from the cache", tt.name)
		}
	}
}
