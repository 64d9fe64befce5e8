//go:build kernel

package main

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/moby/ipvs"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/engine"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/ruleset"
)

const vpnTable = 51820

// changeVPNRules adds or deletes, for both IP families, the routing rule with which wg-quick captures all traffic.
// Priority -1 lets the kernel choose. The rule's table routes everything except pod IPs to the underlay.
func (l nodeLab) vpnRules(change func(*netlink.Rule) error, priority int) {
	l.Helper()
	mustDo(l, "change the VPN's rules", l.client.each(defaultRoutes(), func(all netip.Prefix) error {
		link, err := netlink.LinkByName("eth0")
		if err != nil {
			return err
		}
		rule := netlink.NewRule()
		rule.Family, rule.Priority, rule.Table, rule.Mark, rule.Invert = unix.AF_INET, priority, vpnTable, vpnTable, true
		if all.Addr().Is6() {
			rule.Family = unix.AF_INET6
		}
		for _, pods := range l.client.api.PodCIDRs {
			err = errors.Join(err, netlink.RouteReplace(&netlink.Route{Dst: ipNet(pods), Type: unix.RTN_THROW, Table: vpnTable}))
		}
		return errors.Join(err, netlink.RouteReplace(&netlink.Route{Dst: ipNet(all), LinkIndex: link.Attrs().Index, Table: vpnTable}), change(rule))
	}))
}

func (l nodeLab) routeProblems() (texts []string) {
	for _, p := range engine.NodeRouteProblems(l.client.device.NodeRouteConflicts(l.client.mesh)) {
		texts = append(texts, fmt.Sprint(p.Severity, " ", p.Code, " ", p.Detail))
	}
	return texts
}

// requireDropped sends plaintextMarker on each connection, and requires that the client's guard drops at least as many
// packets and that none is readable on the underlay.
func (l nodeLab) requireDropped(conns []net.Conn, readable func() int64) {
	l.Helper()
	guarded := func(chain string) bool { return compile.CauseOf(chain, nil) == compile.LeavesInClear }
	before := l.counted(l.client, guarded)
	for _, conn := range conns {
		_, _ = io.WriteString(conn, secret) // a local drop is an error for the sender
	}
	l.until("the packets are dropped", func() bool {
		if got := readable(); got > 0 {
			l.Fatalf("got %d readable packets on the cable, want none", got)
		}
		return l.counted(l.client, guarded) >= before+uint64(len(conns))
	})
}

func TestForeignRuleExposesNoNodeTraffic(t *testing.T) {
	l := newNodeLab(t)
	l.encrypt(l.client)
	readable := l.watchCable()
	connect := func() []net.Conn {
		return slices.Concat(l.connect(l.client.place, l.server.api.Own, secret), l.connect(l.client.pod, l.server.api.Own, secret))
	}
	conns := connect()
	// Also send from a source address that is not the node's, like the address of wg-quick's interface.
	other := kithtest.Addrs("192.168.78.2", "fd00:78::2")
	l.addAddresses(l.client, "lo", other)
	for i, addr := range other {
		mustDo(t, "connect", l.client.do(func() error {
			conn, err := net.DialUDP("udp", &net.UDPAddr{IP: addr.AsSlice()}, &net.UDPAddr{IP: l.server.api.Own[i].AsSlice(), Port: echoPort})
			conns = append(conns, conn)
			return err
		}))
	}

	l.vpnRules(netlink.RuleAdd, -1)
	l.requireDropped(conns, readable)
	l.route(l.client)
	if got := l.routeProblems(); len(got) > 0 {
		t.Errorf("after Kith's rules moved, got problems %q, want none", got)
	}
	conns = connect()

	l.vpnRules(netlink.RuleAdd, 3)
	l.route(l.client)
	l.requireDropped(conns, readable)
	got := l.routeProblems()
	if len(got) != 2 || slices.ContainsFunc(got, func(p string) bool {
		return !strings.HasPrefix(p, "error RouteConflict") || !strings.Contains(p, "ip rule 3")
	}) {
		t.Errorf("got problems %q, want an error per IP family that names rule 3", got)
	}
	for _, addr := range l.server.api.Own {
		l.echo(l.server.place, netip.AddrPortFrom(addr, exemptPort))
		l.exchange(l.dial(l.client.place, "tcp", 0, netip.AddrPortFrom(addr, exemptPort)), "exempt")
	}

	l.vpnRules(netlink.RuleDel, 3)
	l.vpnRules(netlink.RuleDel, -1)
	l.route(l.client)
	if got := l.client.mesh.Rules[0].Priority; got != overlay.LastRulePriority {
		t.Errorf("without foreign rules, got last priority %d, want %d", got, overlay.LastRulePriority)
	}
	connect()
	if got := readable(); got > 0 {
		t.Errorf("got %d readable packets on the cable, want none", got)
	}
}

// TestLookupWithoutProtocolUsesTheTunnel sends from a raw socket, whose route lookup has no protocol or ports, like the
// lookup of IPVS.
func TestLookupWithoutProtocolUsesTheTunnel(t *testing.T) {
	l := newNodeLab(t)
	l.encrypt(l.client)
	l.connect(l.client.place, l.server.api.Own, "handshake")
	readable := l.watchCable()
	from, to := l.client.api.Own[0], l.server.api.Own[0]
	receiver := l.listenUDP(l.server.place, netip.AddrPortFrom(to, 9))
	datagram := append([]byte{0x9c, 0x40, 0, 9, 0, byte(8 + len(secret)), 0, 0}, secret...)
	mustDo(t, "send", l.client.do(func() error {
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW)
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		return unix.Sendto(fd, append(ipHeader(from, to, unix.IPPROTO_UDP, len(datagram)), datagram...), 0, &unix.SockaddrInet4{Addr: to.As4()})
	}))
	l.receive(receiver, secret)
	if got := readable(); got > 0 {
		t.Errorf("got %d readable packets on the cable, want none", got)
	}
}

func TestIPVSToNodeAddressUsesTheTunnel(t *testing.T) {
	if _, err := netlink.GenlFamilyGet("IPVS"); err != nil && os.Getenv("KITH_IPVS") != "required" {
		t.Skip("NOT CHECKED here: this kernel has no IPVS; the guest's has")
	}
	l := newNodeLab(t)
	l.encrypt(l.client)
	services := kithtest.Addrs("10.96.0.1", "fd00:96::1")
	l.addAddresses(l.client, "lo", services)
	handle, err := ipvs.New(l.client.path)
	mustDo(t, "open IPVS", err)
	defer handle.Close()
	mustDo(t, "enable conntrack for IPVS", l.client.do(func() error { return os.WriteFile("/proc/sys/net/ipv4/vs/conntrack", []byte("1"), 0) }))
	for i, addr := range services {
		for _, protocol := range []uint16{unix.IPPROTO_TCP, unix.IPPROTO_UDP} {
			family, netmask := []uint16{unix.AF_INET, unix.AF_INET6}[i], []uint32{0xffffffff, 128}[i]
			s := &ipvs.Service{Address: addr.AsSlice(), Port: echoPort, Protocol: protocol, SchedName: ipvs.RoundRobin, AddressFamily: family, Netmask: netmask}
			mustDo(t, "add a Service", handle.NewService(s))
			mustDo(t, "add its endpoint", handle.NewDestination(s, &ipvs.Destination{
				Address: l.server.api.Own[i].AsSlice(), Port: echoPort, Weight: 1, AddressFamily: family, ConnectionFlags: ipvs.ConnectionFlagMasq,
			}))
		}
	}
	readable := l.watchCable()
	l.connect(l.client.pod, services, secret)
	l.connect(l.client.place, services, secret)
	if got := readable(); got > 0 {
		t.Errorf("got %d readable packets on the cable, want none", got)
	}
}

// readUntil reads from conn until a message contains text.
func (l nodeLab) receive(conn net.Conn, text string) {
	l.Helper()
	buffer := make([]byte, 200)
	mustDo(l, "set a deadline", conn.SetReadDeadline(time.Now().Add(tunnelPatience)))
	for n := 0; !strings.Contains(string(buffer[:n]), text); {
		var err error
		n, err = conn.Read(buffer)
		mustDo(l, "receive "+text, err)
	}
}

func TestRebootedNodeReachesItsPeer(t *testing.T) {
	l := newNodeLab(t)
	l.overwriteMarks(0x84000001)
	conns := l.connect(l.client.place, l.server.api.Own, "before the agent runs")
	for _, addr := range l.server.api.Own {
		err := l.client.do(func() error {
			_, err := net.DialTimeout("tcp", netip.AddrPortFrom(addr, 1).String(), tunnelPatience)
			return err
		})
		if !errors.Is(err, unix.ECONNREFUSED) {
			t.Errorf("connecting to a closed port of %s: got %v, want a refusal", addr, err)
		}
	}
	ages, err := nft.Addresses([]string{ruleset.SetCleartext4, ruleset.SetCleartext6}, nft.InNamespace(l.server.fd))
	mustDo(t, "read the senders", err)
	got := engine.CleartextSenders(l.apiNodes(), ages)
	if len(ages) != 2 || len(got) != 1 || got[0].Code != agentapi.CodeCleartextFromPeer || got[0].Object != "node "+l.client.api.Name {
		t.Errorf("got senders %v and problems %v, want both addresses of the client, and a problem that names it", ages, got)
	}

	l.encrypt(l.client)
	readable := l.watchCable()
	for _, conn := range conns {
		l.exchange(conn, secret)
	}
	counted := l.counted(l.server, compile.CountsCleartext)
	l.connect(l.client.place, l.server.api.Own, secret)
	if got := readable(); got > 0 {
		t.Errorf("once the client's agent runs, got %d readable packets on the cable, want none", got)
	}
	if got := l.counted(l.server, compile.CountsCleartext); counted == 0 || got != counted {
		t.Errorf("got %d unencrypted packets and later %d, want some and then no more", counted, got)
	}
}

func TestUnreportedAddressesAreReachable(t *testing.T) {
	l := newNodeLab(t)
	l.encrypt(l.client)
	l.overwriteMarks(1)
	floating, routed := kithtest.Addrs("172.31.0.99", "fd00:31::99"), kithtest.Addrs("198.51.100.1", "fd00:51::1")
	l.addAddresses(l.server, "eth0", floating)
	l.addHostPorts(floating)
	l.addAddresses(l.server, "lo", routed)
	for i, addr := range routed {
		l.echo(l.server.place, netip.AddrPortFrom(addr, echoPort))
		l.echo(l.server.pod, netip.AddrPortFrom(l.server.attachment.Addresses[i], echoPort))
		mustDo(t, "add a route", l.client.do(func() error {
			return netlink.RouteAdd(&netlink.Route{Dst: ipNet(hostPrefixes(routed)[i]), Gw: l.server.api.Own[i].AsSlice()})
		}))
	}
	for _, from := range []*place{l.client.place, l.client.pod} {
		l.connect(from, slices.Concat(floating, routed), "hello")
	}
	if got := l.counted(l.server, compile.CountsCleartext); got > 0 {
		t.Errorf("got %d packets reported as cleartext, want none: peers cannot encrypt to these addresses", got)
	}
}

func TestFloatingAddressKeepsConnectionsFromBeforeTheGuard(t *testing.T) {
	l := newNodeLab(t)
	l.loadTable(l.client, network(l.client.api.Name, l.apiNodes(), nil)) // so that conntrack knows the connections
	floating := kithtest.Addrs("172.31.0.99", "fd00:31::99")
	l.addAddresses(l.client, "eth0", floating)
	for _, addr := range floating {
		l.echo(l.client.place, netip.AddrPortFrom(addr, echoPort))
	}
	conns := l.connect(l.server.place, floating, "before the guard")
	l.encrypt(l.client)
	for _, conn := range conns {
		l.exchange(conn, "with the guard")
	}
}

// TestForgedCleartextDivertsNoConnection checks that a forged unencrypted packet cannot make a node send a connection's
// packets outside the tunnel. The client's node forges the packets, so it has routes but no nftables table.
func TestForgedCleartextDivertsNoConnection(t *testing.T) {
	l := newNodeLab(t)
	l.route(l.client)
	readable := l.watchCable()
	datagram, syn := []byte{0, 8, 0, 0}, []byte{0, 0, 0, 1, 0, 0, 0, 0, 0x50, 2, 0xff, 0xff, 0, 0, 0, 0}
	for family, addr := range l.server.api.Own {
		at, peer := netip.AddrPortFrom(addr, 9000), l.client.api.Own[family]
		push := func(what string, send func(string) error, receiver net.Conn) {
			t.Helper()
			mustDo(t, what, send(secret))
			l.receive(receiver, secret)
			if got := readable(); got > 0 {
				t.Errorf("%s to %s: got %d readable packets on the cable, want none", what, peer, got)
			}
		}
		sendTo := func(conn *net.UDPConn, to netip.AddrPort) func(string) error {
			return func(text string) error { _, err := conn.WriteToUDPAddrPort([]byte(text), to); return err }
		}

		server, client := l.listenUDP(l.server.place, at), l.dial(l.client.place, "udp", 40000+family, at)
		from := netip.AddrPortFrom(peer, uint16(40000+family))
		l.connect(l.client.place, []netip.Addr{addr}, "handshake")
		_, _ = io.WriteString(client, "subscribe")
		l.receive(server, "subscribe")
		l.forge(unix.IPPROTO_UDP, from, at, datagram)
		push("a datagram of a tunneled flow", sendTo(server, from), client)

		// The server's node opens these flows, from an ephemeral port and from a fixed one.
		from, at = netip.AddrPortFrom(peer, 53), netip.AddrPortFrom(addr, 41000)
		resolver, socket := l.listenUDP(l.client.place, from), l.listenUDP(l.server.place, at)
		l.forge(unix.IPPROTO_UDP, from, at, datagram)
		push("a query whose ports were guessed", sendTo(socket, from), resolver)

		at = netip.AddrPortFrom(addr, 9000)
		listener, stream := l.listenTCP(l.server.place, at), l.dial(l.client.place, "tcp", 42000+family, at)
		accepted, err := listener.Accept()
		mustDo(t, "accept", err)
		t.Cleanup(func() { accepted.Close() })
		mustDo(t, "flush conntrack", l.server.do(func() error { return netlink.ConntrackTableFlush(netlink.ConntrackTable) }))
		l.forge(unix.IPPROTO_TCP, netip.AddrPortFrom(peer, uint16(42000+family)), at, syn)
		push("a segment after conntrack lost its connection", func(text string) error { _, err := io.WriteString(accepted, text); return err }, stream)
	}
}

func TestPrivilegedSourcePortStaysPrivileged(t *testing.T) {
	l := newNodeLab(t)
	port := 831
	check := func(mode string) {
		for _, addr := range l.server.api.Own {
			for _, network := range []string{"tcp", "udp"} {
				for _, from := range []int{port, port + 1024} {
					got := l.exchange(l.dial(l.client.pod, network, from, netip.AddrPortFrom(addr, echoPort)), "hello").Port()
					if got < 1024 != (from < 1024) {
						t.Errorf("%s, %s to %s: got source port %d for %d, want one on the same side of 1024", mode, network, addr, got, from)
					}
				}
				port++
			}
		}
	}
	l.loadTable(l.client, network(l.client.api.Name, l.apiNodes(), nil))
	l.server.api.NodeTraffic = ""
	l.encrypt(l.server)
	check("without encryptNodes")
	l.server.api.NodeTraffic = overlay.FromAllNodes
	l.encrypt(l.server)
	l.encrypt(l.client)
	check("with encryptNodes")
}
