//go:build kernel

package datapathtest

import (
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
)

const (
	shortTimeout = 300 * time.Millisecond
	longTimeout  = 5 * time.Second
)

// shouldPass specifies whether a packet is expected to arrive. Its timeout is long if the packet should arrive, to
// tolerate a busy machine, and short otherwise.
type shouldPass bool

func (p shouldPass) timeout() time.Duration {
	if p {
		return longTimeout
	}
	return shortTimeout
}

// isolatingPolicy returns a NetworkPolicy that isolates one pod in a direction, and allows only the given rules.
func isolatingPolicy(pod string, d policy.Direction, rules ...policy.Rule) policy.Policy {
	p := policy.Policy{Namespace: namespaceOf(pod), Name: pod + "-" + d.String(), Subject: mustParseSelector("app=" + pod)}
	r := policy.Rules(rules)
	if d == policy.Egress {
		p.Egress = &r
	} else {
		p.Ingress = &r
	}
	return p
}

// allowPod returns a rule that allows one peer pod on the given ports, or on all ports if there are none.
func allowPod(pod string, ports ...policy.Port) policy.Rule {
	return policy.Rule{
		Peers: []policy.Peer{{Namespaces: labels.Everything(), Pods: mustParseSelector("app=" + pod)}}, AllPorts: len(ports) == 0, Ports: ports,
	}
}

func singlePort(protocol identity.Protocol, n uint16) policy.Port {
	return policy.Port{Protocol: protocol, First: n, Last: n}
}

// enforcePolicies writes the policies to the kernel, with all local pods attached.
func (l *lab) enforcePolicies(policies ...policy.Policy) {
	l.Helper()
	c := l.cluster()
	c.Policies = policies
	l.enforce(c, l.attachments())
}

// tcpConn is an open TCP connection with both its client and its server socket.
type tcpConn struct {
	testFlow
	client, server net.Conn
	openedAt       time.Time
}

// timeout returns how long to wait for data. Data that was denied earlier must be retransmitted first, and TCP's
// exponential backoff can delay that by up to the connection's age.
func (c tcpConn) timeout(want shouldPass) time.Duration {
	if want {
		return longTimeout + time.Since(c.openedAt)
	}
	return shortTimeout
}

func (l *lab) openTCP(f testFlow) tcpConn {
	l.Helper()
	c := tcpConn{testFlow: f, openedAt: time.Now()}
	var listener *net.TCPListener
	var err error
	kithtest.InNamespace(l, f.to.ns, func() {
		listener, err = net.ListenTCP("tcp", net.TCPAddrFromAddrPort(netip.AddrPortFrom(f.Destination, f.Port)))
	})
	must(l, "listen", err)
	defer listener.Close()
	kithtest.InNamespace(l, f.from.ns, func() { c.client, err = dialFlow(f, longTimeout) })
	must(l, "dial "+f.String(), err)
	c.server, err = listener.Accept()
	must(l, "accept", err)
	l.Cleanup(func() { c.client.Close(); c.server.Close() })
	return c
}

// probeDirections writes on both sockets, and reports whether the data reaches the server and the client.
func (l *lab) probeDirections(c tcpConn, want shouldPass) (there, back bool) {
	l.Helper()
	marker := newMarker()
	there = l.capturesMarker(c.to, marker, c.timeout(want), func() { _, _ = c.client.Write([]byte(marker)) })
	marker = newMarker()
	back = l.capturesMarker(c.from, marker, c.timeout(want), func() { _, _ = c.server.Write([]byte(marker)) })
	return there, back
}

func (l *lab) checkDelivery(c tcpConn, when string, want shouldPass) {
	l.Helper()
	if there, back := l.probeDirections(c, want); there != bool(want) || back != bool(want) {
		l.Errorf("%s, %s: got request delivered %v, reply delivered %v; want %v", c, when, there, back, want)
	}
}

func TestPolicyChangesApplyToOpenConnections(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		pod, other, remote := l.pods[0].endpoint, l.pods[1].endpoint, l.remotePods[0]
		l.enforcePolicies()
		for _, c := range []struct {
			tcpConn
			deny, allow policy.Policy
		}{
			{l.openTCP(l.newFlow(remote, pod, family, identity.TCP, 80)), isolatingPolicy("pod0", policy.Ingress), isolatingPolicy("pod0", policy.Ingress, allowPod("remote0", singlePort(identity.TCP, 80)))},
			{l.openTCP(l.newFlow(other, pod, family, identity.TCP, 81)), isolatingPolicy("pod0", policy.Ingress), isolatingPolicy("pod0", policy.Ingress, allowPod("pod1"))},
			{l.openTCP(l.newFlow(other, pod, family, identity.TCP, 82)), isolatingPolicy("pod1", policy.Egress), isolatingPolicy("pod1", policy.Egress, allowPod("pod0", singlePort(identity.TCP, 82)))},
			{l.openTCP(l.newFlow(pod, remote, family, identity.TCP, 83)), isolatingPolicy("pod0", policy.Egress), isolatingPolicy("pod0", policy.Egress, allowPod("remote0", policy.Port{Protocol: identity.TCP, First: 80, Last: 90}))},
		} {
			l.enforcePolicies()
			l.checkDelivery(c.tcpConn, "without policies", true)
			l.enforcePolicies(c.deny)
			l.checkDelivery(c.tcpConn, "after a policy that denies", false)
			l.enforcePolicies(c.deny, c.allow)
			l.checkDelivery(c.tcpConn, "after one that allows", true)
			l.enforcePolicies(c.allow)
			l.checkDelivery(c.tcpConn, "with only that", true)
			l.enforcePolicies(isolatingPolicy("pod2", policy.Ingress))
			l.checkDelivery(c.tcpConn, "with another pod's policy", true)
		}
	})
}

// flushConntrack empties the router's conntrack table.
func (l *lab) flushConntrack() {
	l.Helper()
	must(l, "flush connections", l.router.handle.ConntrackTableFlush(netlink.ConntrackTable))
}

func TestIsolatedPodsFailClosedAfterConntrackFlush(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		subject, free, remote := l.pods[0].endpoint, l.pods[1].endpoint, l.remotePods[0]
		l.enforcePolicies(isolatingPolicy("pod0", policy.Ingress, allowPod("remote0")), isolatingPolicy("pod0", policy.Egress, allowPod("remote1")))
		in := l.openTCP(l.newFlow(remote, subject, family, identity.TCP, 80))
		out := l.openTCP(l.newFlow(subject, l.remotePods[1], family, identity.TCP, 80))
		unpoliced := l.openTCP(l.newFlow(remote, free, family, identity.TCP, 80))
		l.checkDelivery(in, "at first", true)
		l.checkDelivery(out, "at first", true)
		l.flushConntrack()
		l.checkDelivery(in, "after the conntrack flush", false)
		l.checkDelivery(out, "after the conntrack flush", false)
		l.checkDelivery(unpoliced, "after the conntrack flush", true)
		// Flush again, and this time let the server send the first packet.
		l.flushConntrack()
		marker := newMarker()
		if l.capturesMarker(in.from, marker, shortTimeout, func() { _, _ = in.server.Write([]byte(marker)) }) {
			t.Error("a server packet passed after the conntrack flush")
		}
		l.checkDelivery(l.openTCP(l.newFlow(remote, subject, family, identity.TCP, 80)), "new", true)
	})
}

// addNotrackRule exempts UDP packets to a port from conntrack.
func (l *lab) addNotrackRule(port byte) {
	l.Helper()
	a := l.addForeignChain("untracked", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, -310)
	a.addRule(&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1}, &expr.Cmp{Register: 1, Data: []byte{unix.IPPROTO_UDP}},
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2},
		&expr.Cmp{Register: 1, Data: []byte{0, port}}, &expr.Notrack{})
	must(l, "make untracked", a.conn.Flush())
}

// deliversPacket injects the packet that build returns, and reports whether it arrives at the flow's destination.
func (l *lab) deliversPacket(f testFlow, timeout time.Duration, build func(testFlow, string) ipPacket) bool {
	l.Helper()
	marker := newMarker()
	from := l.hostOf(f.from)
	return l.capturesMarker(f.to, marker, timeout, func() { l.inject(from, l.frameToRouter(from, build(f, marker))) })
}

func TestIsolatedPodsDropInvalidAndUntrackedPackets(t *testing.T) {
	const untracked = 9
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.addNotrackRule(untracked)
		answer := []byte{0, 129}[family]
		kinds := map[string]func(testFlow, string) ipPacket{
			"echo reply without a request": func(f testFlow, w string) ipPacket { return icmpPacket(f, answer, w) },
			"ACK without a connection":     func(f testFlow, w string) ipPacket { return tcpPacket(f, 1234, tcpACK, w) },
			"segment with invalid flags":   func(f testFlow, w string) ipPacket { return tcpPacket(f, 1235, tcpSYN|tcpFIN, w) },
			"RST without a connection":     func(f testFlow, w string) ipPacket { return tcpPacket(f, 1236, tcpRST, w) },
			"untracked":                    func(f testFlow, w string) ipPacket { f.Port = untracked; return udpPacket(f, 1237, w) },
		}
		allowAll := policy.Rule{AllPeers: true, AllPorts: true}
		l.enforcePolicies(isolatingPolicy("pod0", policy.Ingress, allowAll), isolatingPolicy("pod1", policy.Egress, allowAll))
		for name, kind := range kinds {
			for _, c := range []struct {
				from, to endpoint
				want     shouldPass
			}{
				{l.remotePods[0], l.pods[0].endpoint, false}, {l.pods[0].endpoint, l.remotePods[0], false},
				{l.remotePods[0], l.pods[1].endpoint, false}, {l.pods[1].endpoint, l.remotePods[0], false},
				{l.remotePods[0], l.pods[2].endpoint, true}, {l.pods[3].endpoint, l.pods[2].endpoint, true},
			} {
				f := l.newFlow(c.from, c.to, family, protoICMP, 80)
				if got := l.deliversPacket(f, c.want.timeout(), kind); got != bool(c.want) {
					t.Errorf("%s, %s → %s: passes %v, want %v", name, c.from.name, c.to.name, got, c.want)
				}
			}
		}
	})
}
