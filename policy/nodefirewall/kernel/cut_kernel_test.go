//go:build kernel

package kernel

import (
	"fmt"
	"net/netip"
	"os"
	"testing"

	"github.com/moby/ipvs"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/nodefirewall"
	"github.com/kithnet/kith/policy/nodefirewall/firewalltest"
)

const allowAll = `ingress: [{from: [0.0.0.0/0, "::/0"]}]`

// establish opens a connection, and returns its two ends. A TCP listener stays open until the test ends.
func (l *lab) establish(c nodefirewall.Connection) socketPair {
	l.Helper()
	p := l.open(c)
	l.Cleanup(p.close)
	if c.Protocol != identity.TCP {
		l.expectDelivery("the first datagram", p.client, p.server, true)
		return p
	}
	l.arrives(func() int { return p.server })
	accepted, _, err := unix.Accept4(p.server, unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC)
	l.must(err)
	l.Cleanup(func() { unix.Close(accepted) })
	return socketPair{p.client, accepted}
}

func (l *lab) expectDelivery(what string, from, to int, want bool) {
	l.Helper()
	if got := l.delivers(from, to); got != want {
		l.Fatalf("%s: got delivered %t, want %t", what, got, want)
	}
}

func (l *lab) flushConntrack() {
	kithtest.InNamespace(l, l.node, func() { l.must(netlink.ConntrackTableFlush(netlink.ConntrackTable)) })
}

// forEachFamily runs a test in a new lab for each IP family, with a firewall that allows everything. The
// retransmissions of one cut connection would count as drops of the next.
func forEachFamily(t *testing.T, test func(l *lab, outside netip.Addr, family int)) {
	for family, outside := range outsideHosts() {
		t.Run(outside.String(), func(t *testing.T) {
			l := newLab(t)
			l.enforce(firewalltest.NodeFirewall(t, "open", allowAll))
			test(l, outside, family)
		})
	}
}

func (l *lab) denyAll() { l.enforce(firewalltest.NodeFirewall(l, "closed", "")) }

func TestNodeFirewallKeepsIdleConnectionCutAfterConntrackFlush(t *testing.T) {
	forEachFamily(t, func(l *lab, outside netip.Addr, _ int) {
		p := l.establish(dial(outside, nodeIPs, identity.TCP, 80))
		l.denyAll()
		l.flushConntrack()
		l.expectDelivery("the node's data", p.server, p.client, false)
		l.expectDelivery("the client's data", p.client, p.server, false)
	})
}

func TestNodeFirewallKeepsUDPStreamCutAfterConntrackFlush(t *testing.T) {
	forEachFamily(t, func(l *lab, outside netip.Addr, _ int) {
		p := l.establish(dial(outside, nodeIPs, identity.UDP, 80))
		l.denyAll()
		l.expectDelivery("before the flush", p.server, p.client, false)
		l.flushConntrack()
		l.expectDelivery("after the flush", p.server, p.client, false)
		l.enforce(firewalltest.NodeFirewall(l, "open", allowAll))
		l.expectDelivery("allowed again", p.server, p.client, true)
	})
}

func TestNodeFirewallCutsConnectionThatConntrackHasInReverse(t *testing.T) {
	forEachFamily(t, func(l *lab, outside netip.Addr, _ int) {
		l.enforce(firewalltest.NodeFirewall(l, "web", fmt.Sprintf("ingress: [{from: [%q], ports: [{port: 80}]}]", nodefirewall.HostPrefix(outside))))
		p := l.establish(dial(outside, nodeIPs, identity.TCP, 80))
		l.table.refreshListeners(l.Context(), 0)
		l.flushConntrack()
		l.expectDelivery("the node's allowed data", p.server, p.client, true)
		l.expectDelivery("the client's allowed data", p.client, p.server, true)
		l.denyAll()
		l.expectDelivery("the node's data", p.server, p.client, false)
		l.expectDelivery("the client's data", p.client, p.server, false)
	})
}

func TestNodeFirewallKeepsOutboundConnectionsAfterConntrackFlush(t *testing.T) {
	forEachFamily(t, func(l *lab, _ netip.Addr, family int) {
		for _, protocol := range []identity.Protocol{identity.UDP, identity.TCP} {
			p := l.establish(dial(nodeIPs[family], outsideHosts(), protocol, 80))
			l.denyAll()
			l.flushConntrack()
			l.expectDelivery("the request", p.client, p.server, true)
			l.expectDelivery("the reply", p.server, p.client, true)
		}
	})
}

// dialFromListeningPort opens a connection from a port on which the node also listens. It returns the node's end as the
// client.
func (l *lab) dialFromListeningPort(family int, port, peerPort uint16) socketPair {
	listener := l.bind(identity.TCP, netip.AddrPortFrom(nodeIPs[family], port))
	l.Cleanup(func() { unix.Close(listener) })
	l.must(unix.Listen(listener, 1))
	l.nextPort = port - 1
	return l.establish(dial(nodeIPs[family], outsideHosts(), identity.TCP, peerPort))
}

func TestNodeFirewallKeepsConnectionsFromListeningPortsAfterConntrackFlush(t *testing.T) {
	forEachFamily(t, func(l *lab, _ netip.Addr, family int) {
		idle, active := l.dialFromListeningPort(family, 4001, 80), l.dialFromListeningPort(family, 51413, 81)
		l.denyAll()
		l.expectDelivery("before the flush", active.client, active.server, true)
		for _, p := range []socketPair{idle, active, idle} {
			l.flushConntrack()
			l.expectDelivery("the request", p.client, p.server, true)
			l.expectDelivery("the reply", p.server, p.client, true)
		}
	})
}

func TestNodeFirewallCutsInboundConnectionWithThePortsOfAnOutboundOne(t *testing.T) {
	forEachFamily(t, func(l *lab, outside netip.Addr, family int) {
		const port = 4001
		isRecorded := func() bool {
			elements, err := l.table.table.SetWriter().RemainingTimeouts([]string{"outbound4", "outbound6"}[family])
			l.must(err)
			return len(elements) > 0
		}
		l.nextPort = port - 1
		l.expect(dial(nodeIPs[family], outsideHosts(), identity.TCP, port), true)
		if !isRecorded() {
			l.Fatal("got no record of the outbound connection, want one")
		}
		l.nextPort = port - 1
		p := l.establish(dial(outside, nodeIPs, identity.TCP, port))
		kithtest.Eventually(l, "the outbound connection is forgotten", func() bool { return !isRecorded() })
		l.denyAll()
		l.flushConntrack()
		l.expectDelivery("the node's data", p.server, p.client, false)
	})
}

// Without a packet before the flush, nothing distinguishes an outbound connection from a denied inbound one.
func TestNodeFirewallCutsUnseenConnectionFromListeningPortAfterConntrackFlush(t *testing.T) {
	forEachFamily(t, func(l *lab, _ netip.Addr, family int) {
		l.enforce(firewalltest.NodeFirewall(l, "draft", "", "mode=audit"))
		olderThanFirewall := l.dialFromListeningPort(family, 51413, 80)
		l.denyAll()
		l.flushConntrack()
		l.expectDelivery("a connection that the firewall has never seen", olderThanFirewall.client, olderThanFirewall.server, false)
	})
}

// TestNodeFirewallLetsNodeReconnectFromItsListeningPort acts as a peer-to-peer program, whose inbound and outbound
// connections have the same ports.
func TestNodeFirewallLetsNodeReconnectFromItsListeningPort(t *testing.T) {
	forEachFamily(t, func(l *lab, outside netip.Addr, family int) {
		p := l.establish(dial(outside, nodeIPs, identity.TCP, 80))
		l.denyAll()
		l.flushConntrack()
		l.expectDelivery("the cut connection", p.server, p.client, false)

		peer := netip.AddrPortFrom(outside, l.nextPort)
		outbound := socketPair{l.bind(identity.TCP, netip.AddrPortFrom(nodeIPs[family], 80)), l.bind(identity.TCP, peer)}
		defer outbound.close()
		// Replacing the descriptors closes the cut connection, and leaves them valid for the cleanup.
		l.must(unix.Dup3(outbound.client, p.server, unix.O_CLOEXEC))
		l.must(unix.Dup3(outbound.server, p.client, unix.O_CLOEXEC))
		l.must(unix.Listen(outbound.server, 1))
		if err := unix.Connect(outbound.client, sockaddr(peer)); err != unix.EINPROGRESS {
			l.must(err)
		}
		kithtest.Eventually(l, "the peer accepts the connection", func() bool {
			ready, _ := unix.Poll([]unix.PollFd{{Fd: int32(outbound.server), Events: unix.POLLIN}}, 0)
			return ready > 0
		})
	})
}

func TestNodeFirewallCutsRepliesOfTunneledNode(t *testing.T) {
	forEachFamily(t, func(l *lab, outside netip.Addr, _ int) {
		peerIPs := kithtest.Addrs("203.0.113.6", "2001:db8:2::6")
		l.addHost("kith0", peerIPs)
		p := l.establish(dial(outside, peerIPs, identity.UDP, 80))
		l.expectDelivery("an allowed reply", p.server, p.client, true)
		l.denyAll()
		l.expectDelivery("a denied reply", p.server, p.client, false)
		l.expect(dial(outside, podIPs[0], identity.UDP, 80), true)
	})
}

//kith:guest
func TestNodeFirewallCutsRepliesOfIPVSBackends(t *testing.T) {
	if _, err := netlink.GenlFamilyGet("IPVS"); err != nil && os.Getenv("KITH_IPVS") != "required" {
		t.Skip("NOT CHECKED here: this kernel has no IPVS; the guest's has")
	}
	forEachFamily(t, func(l *lab, outside netip.Addr, family int) {
		open := map[netip.Addr]socketPair{}
		for i, backend := range []netip.Addr{podIPs[0][family], vmIPs[family]} {
			c := dial(outside, nodeIPs, identity.UDP, uint16(30000+i))
			c.Server = netip.AddrPortFrom(backend, backendPort)
			l.addIPVSService(c)
			p := l.establish(c)
			l.expectDelivery("an allowed reply", p.server, p.client, true)
			open[backend] = p
		}
		l.denyAll()
		for backend, p := range open {
			l.expectDelivery("a reply from "+backend.String(), p.server, p.client, false)
		}
		l.expect(dial(outside, vmIPs, identity.UDP, 80), true)
	})
}

// addIPVSService forwards c.Dialed to c.Server, as kube-proxy does.
func (l *lab) addIPVSService(c nodefirewall.Connection) {
	handle, err := ipvs.New(fmt.Sprintf("/proc/self/fd/%d", int(l.node)))
	l.must(err)
	defer handle.Close()
	kithtest.InNamespace(l, l.node, func() { l.must(os.WriteFile("/proc/sys/net/ipv4/vs/conntrack", []byte("1"), 0)) })
	service := &ipvs.Service{
		Address: c.Dialed.Addr().AsSlice(), Port: c.Dialed.Port(), Protocol: uint16(c.Protocol),
		SchedName: ipvs.RoundRobin, AddressFamily: unix.AF_INET, Netmask: 0xffffffff,
	}
	if c.Client.Is6() {
		service.AddressFamily, service.Netmask = unix.AF_INET6, 128
	}
	l.must(handle.NewService(service))
	l.must(handle.NewDestination(service, &ipvs.Destination{
		Address: c.Server.Addr().AsSlice(), Port: c.Server.Port(), Weight: 1,
		AddressFamily: service.AddressFamily, ConnectionFlags: ipvs.ConnectionFlagMasq,
	}))
}
