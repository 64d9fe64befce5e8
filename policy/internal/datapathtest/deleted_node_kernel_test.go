//go:build kernel

package datapathtest

import (
	"errors"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/internal/nfttest"
)

// enforceWithReleasedCIDRs applies policies in a cluster that retains the given pod CIDRs of deleted Nodes.
func (l *lab) enforceWithReleasedCIDRs(network compile.Network, released []netip.Prefix, policies ...policy.Policy) {
	cluster := l.cluster()
	network.ReleasedCIDRs = released
	nfttest.Reconcile(l, l.table, compiletest.Compile(compiletest.Input{
		Pods: cluster.Pods, Namespaces: cluster.Namespaces, Attachments: l.attachments(), Network: network, Policies: policies,
	}))
	l.resumeFastPath()
}

// addServiceForAllClients translates a Service's address for forwarded and for local clients, as kube-proxy does.
func (l *lab) addServiceForAllClients(service, server netip.AddrPort) {
	for name, hook := range map[string]*nftables.ChainHook{"forwarded": nftables.ChainHookPrerouting, "local": nftables.ChainHookOutput} {
		nat := l.addForeignChain(name, nftables.ChainTypeNAT, hook, -100)
		nat.addDNAT(identity.TCP, service, server)
		must(l, "add a Service", nat.conn.Flush())
	}
}

func (l *lab) dialError(from endpoint, to netip.AddrPort, timeout time.Duration) (err error) {
	kithtest.InNamespace(l.TB, from.ns, func() {
		var conn net.Conn
		if conn, err = net.DialTimeout("tcp", to.String(), timeout); err == nil {
			conn.Close()
		}
	})
	return err
}

func (l *lab) requireRefusals(from endpoint, to netip.AddrPort) {
	l.Helper()
	for range 30 { // more than the kernel's burst of ICMP errors
		if err := l.dialError(from, to, longTimeout); !errors.Is(err, unix.ECONNREFUSED) {
			l.Fatalf("from %s: got %v, want a refusal", from.name, err)
		}
	}
}

//kith:guest
func TestSYNForDeletedNodeIsRefused(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		released := kithtest.Prefixes("10.244.3.0/24", "fd00:3::/64")
		l.addRoute(l.router, underlayLink, released[family], externalIPs[family]) // in place of a default route
		server := netip.AddrPortFrom(released[family].Addr().Next(), 80)
		nodePort := netip.AddrPortFrom(localNodeIPs[family], firstNodePort)
		l.addServiceForAllClients(nodePort, server)
		l.enforceWithReleasedCIDRs(l.network(), released,
			isolatingPolicy("pod1", policy.Egress, policy.Rule{AllPeers: true, AllPorts: true}), isolatingPolicy("pod1", policy.Ingress),
			isolatingPolicy("pod2", policy.Egress))
		for _, from := range []endpoint{l.pods[0].endpoint, l.pods[1].endpoint, l.router.endpoint} {
			l.requireRefusals(from, server)
			l.requireRefusals(from, nodePort)
		}
		l.requireRefusals(l.outside.endpoint, nodePort)
		if err := l.dialError(l.pods[2].endpoint, server, shortTimeout); errors.Is(err, unix.ECONNREFUSED) {
			t.Error("got a refusal for a pod whose policy denies the connection, want silence")
		}
	})
}

// TestSYNForDeletedNodeIsRefusedThroughIPVS also shows that no RST leaves with the pod's IP, because a client accepts
// one only from the address that it has dialed.
//
//kith:guest
func TestSYNForDeletedNodeIsRefusedThroughIPVS(t *testing.T) {
	requireIPVS(t)
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.addIPVSServices()
		server, network := l.remotePods[0].addresses[family], l.network()
		network.Nodes = network.Nodes[:1]
		l.enforceWithReleasedCIDRs(network, remotePodCIDRs)
		service := netip.AddrPortFrom(serviceIPFor(server), echoPorts[0])
		l.addRoute(l.outside, "eth0", hostPrefix(service.Addr()), localNodeIPs[family])
		for _, from := range []endpoint{l.pods[0].endpoint, l.router.endpoint, l.outside.endpoint} {
			l.requireRefusals(from, service)
		}
	})
}

// TestLivePodsInPodCIDRsOfDeletedNodesAreNotRefused dials through a Service, for which the output hook does not see the
// interface that leads to the pod.
func TestLivePodsInPodCIDRsOfDeletedNodesAreNotRefused(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		renumbered := l.network()
		renumbered.Nodes[0].PodCIDRs = kithtest.Prefixes("10.244.3.0/24", "fd00:3::/64")
		for i, c := range []struct {
			name    string
			network compile.Network
			vacated []netip.Prefix
			server  endpoint
		}{
			{"a new Node has a part of the range", l.network(), kithtest.Prefixes("10.244.2.0/23", "fd00:2::/63"), l.remotePods[0]},
			{"this node has another pod CIDR", renumbered, localPodCIDRs, l.pods[1].endpoint},
		} {
			server := netip.AddrPortFrom(c.server.addresses[family], 90)
			kithtest.InNamespace(t, c.server.ns, func() {
				listener, err := net.Listen("tcp", server.String())
				must(t, "listen", err)
				t.Cleanup(func() { listener.Close() })
			})
			dialed := netip.AddrPortFrom(externalIPs[family], uint16(80+i))
			l.addServiceForAllClients(dialed, server)
			l.enforceWithReleasedCIDRs(c.network, c.vacated)
			if err := l.dialError(l.router.endpoint, dialed, longTimeout); err != nil {
				t.Errorf("%s: got %v, want a connection", c.name, err)
			}
		}
	})
}
