//go:build kernel

package agent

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

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/engine"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/ruleset"
)

const vpnRoutingTable = 51820

// changeVPNRules adds or deletes, for both IP families, the routing rule with which wg-quick captures all traffic.
// Priority -1 lets the kernel choose. The rule's table routes everything except pod IPs to the underlay.
func (l nodeLab) changeVPNRules(change func(*netlink.Rule) error, priority int) {
	l.Helper()
	mustDo(l, "change the VPN's rules", l.client.forEachPrefix(defaultRoutes(), func(all netip.Prefix) error {
		link, err := netlink.LinkByName("eth0")
		if err != nil {
			return err
		}
		rule := netlink.NewRule()
		rule.Family = unix.AF_INET
		rule.Priority = priority
		rule.Table = vpnRoutingTable
		rule.Mark = vpnRoutingTable
		rule.Invert = true
		if all.Addr().Is6() {
			rule.Family = unix.AF_INET6
		}
		for _, pods := range l.client.apiNode.PodCIDRs {
			err = errors.Join(err, netlink.RouteReplace(&netlink.Route{Dst: ipNet(pods), Type: unix.RTN_THROW, Table: vpnRoutingTable}))
		}
		return errors.Join(err, netlink.RouteReplace(&netlink.Route{Dst: ipNet(all), LinkIndex: link.Attrs().Index, Table: vpnRoutingTable}), change(rule))
	}))
}

func (l nodeLab) routeProblems() (texts []string) {
	for _, p := range engine.NodeRouteProblems(l.client.device.NodeRouteConflicts(l.client.mesh)) {
		texts = append(texts, fmt.Sprint(p.Severity, " ", p.Code, " ", p.Detail))
	}
	return texts
}

// requireDropped sends plaintextMarker on each connection. It requires that the client's nftables rules drop at least
// one packet per connection, and that no packet with the marker appears on the underlay.
func (l nodeLab) requireDropped(conns []net.Conn, readable func() int64) {
	l.Helper()
	guarded := func(chain string) bool { return compile.DropCauseOf(chain, nil) == compile.CleartextOut }
	before := l.countedPackets(l.client, guarded)
	for _, conn := range conns {
		_, _ = io.WriteString(conn, plaintextMarker) // the write fails if a local rule drops the packet
	}
	l.waitUntil("the packets are dropped", func() bool {
		if got := readable(); got > 0 {
			l.Fatalf("got %d readable packets on the underlay, want none", got)
		}
		return l.countedPackets(l.client, guarded) >= before+uint64(len(conns))
	})
}

//kith:guest
func TestForeignRoutingRuleDoesNotLeakNodeTraffic(t *testing.T) {
	l := newNodeLab(t)
	l.enableEncryption(l.client)
	readable := l.startPlaintextCounter()
	connect := func() []net.Conn {
		return slices.Concat(l.connectAndEcho(l.client.testNetns, l.server.apiNode.InterfaceIPs, plaintextMarker), l.connectAndEcho(l.client.pod, l.server.apiNode.InterfaceIPs, plaintextMarker))
	}
	conns := connect()
	// Also send from a source address that is not the node's, like the address of wg-quick's interface.
	other := kithtest.Addrs("192.168.78.2", "fd00:78::2")
	l.addAddresses(l.client, "lo", other)
	for i, addr := range other {
		mustDo(t, "connect", l.client.do(func() error {
			conn, err := net.DialUDP("udp", &net.UDPAddr{IP: addr.AsSlice()}, &net.UDPAddr{IP: l.server.apiNode.InterfaceIPs[i].AsSlice(), Port: echoPort})
			conns = append(conns, conn)
			return err
		}))
	}

	l.changeVPNRules(netlink.RuleAdd, -1)
	l.requireDropped(conns, readable)
	l.applyRoutes(l.client)
	if got := l.routeProblems(); len(got) > 0 {
		t.Errorf("after Kith's rules moved, got problems %q, want none", got)
	}
	conns = connect()

	l.changeVPNRules(netlink.RuleAdd, 3)
	l.applyRoutes(l.client)
	l.requireDropped(conns, readable)
	got := l.routeProblems()
	if len(got) != 2 || slices.ContainsFunc(got, func(p string) bool {
		return !strings.HasPrefix(p, "error RouteConflict") || !strings.Contains(p, "ip rule 3")
	}) {
		t.Errorf("got problems %q, want an error per IP family that names rule 3", got)
	}
	for _, addr := range l.server.apiNode.InterfaceIPs {
		l.startEchoServer(l.server.testNetns, netip.AddrPortFrom(addr, exemptPort))
		l.requireEcho(l.dial(l.client.testNetns, "tcp", 0, netip.AddrPortFrom(addr, exemptPort)), "exempt")
	}

	l.changeVPNRules(netlink.RuleDel, 3)
	l.changeVPNRules(netlink.RuleDel, -1)
	l.applyRoutes(l.client)
	if got := l.client.mesh.Rules[0].Priority; got != overlay.LastRulePriority {
		t.Errorf("without foreign rules, got last priority %d, want %d", got, overlay.LastRulePriority)
	}
	connect()
	if got := readable(); got > 0 {
		t.Errorf("got %d readable packets on the underlay, want none", got)
	}
}

// TestRouteLookupWithoutProtocolUsesTunnel sends from a raw socket. Like IPVS, a raw socket looks up its route without
// a protocol or ports, and the packet must still be encrypted.
//
//kith:guest
func TestRouteLookupWithoutProtocolUsesTunnel(t *testing.T) {
	l := newNodeLab(t)
	l.enableEncryption(l.client)
	l.connectAndEcho(l.client.testNetns, l.server.apiNode.InterfaceIPs, "handshake")
	readable := l.startPlaintextCounter()
	from, to := l.client.apiNode.InterfaceIPs[0], l.server.apiNode.InterfaceIPs[0]
	receiver := l.listenUDP(l.server.testNetns, netip.AddrPortFrom(to, 9))
	datagram := append([]byte{0x9c, 0x40, 0, 9, 0, byte(8 + len(plaintextMarker)), 0, 0}, plaintextMarker...)
	mustDo(t, "send", l.client.do(func() error {
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW)
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		return unix.Sendto(fd, append(ipHeader(from, to, unix.IPPROTO_UDP, len(datagram)), datagram...), 0, &unix.SockaddrInet4{Addr: to.As4()})
	}))
	l.readUntil(receiver, plaintextMarker)
	if got := readable(); got > 0 {
		t.Errorf("got %d readable packets on the underlay, want none", got)
	}
}

// readUntil reads from conn until a message contains text.
func (l nodeLab) readUntil(conn net.Conn, text string) {
	l.Helper()
	buffer := make([]byte, 200)
	mustDo(l, "set a deadline", conn.SetReadDeadline(time.Now().Add(tunnelTimeout)))
	for n := 0; !strings.Contains(string(buffer[:n]), text); {
		var err error
		n, err = conn.Read(buffer)
		mustDo(l, "receive "+text, err)
	}
}

//kith:guest
func TestRebootedNodeReachesPeerBeforeItsAgentStarts(t *testing.T) {
	checkRebootedClient(t, newNodeLab(t))
}

// The rules for pods' connections also keep replies in the tunnel, but sites can do without them.
func TestRebootedNodeReachesPeerWithoutRulesForPods(t *testing.T) {
	l := newNodeLab(t)
	network := compilerNetwork(l.server.apiNode.Name, l.apiNodes(), nil)
	addNodeTrafficExceptions(&network.Exceptions, l.localSettings(l.server), l.apiNodes(), l.server.mesh.RoutedNodeAddresses())
	network.Exceptions.NodeTraffic.HasConntrackLabels, network.Exceptions.NodeTraffic.PodTargets = true, nil
	l.loadTable(l.server, network)
	checkRebootedClient(t, l)
}

func checkRebootedClient(t *testing.T, l nodeLab) {
	l.overwriteMarks(0x84000001)
	conns := l.connectAndEcho(l.client.testNetns, l.server.apiNode.InterfaceIPs, "before the agent runs")
	for _, addr := range l.server.apiNode.InterfaceIPs {
		err := l.client.do(func() error {
			_, err := net.DialTimeout("tcp", netip.AddrPortFrom(addr, 1).String(), tunnelTimeout)
			return err
		})
		if !errors.Is(err, unix.ECONNREFUSED) {
			t.Errorf("connecting to a closed port of %s: got %v, want a refusal", addr, err)
		}
	}
	ages, err := nft.ReadSetIPs([]string{ruleset.SetCleartext4, ruleset.SetCleartext6}, nft.Option{NamespaceFD: l.server.fd})
	mustDo(t, "read the senders", err)
	got := engine.CleartextSenders(l.apiNodes(), ages)
	if len(ages) != 2 || len(got) != 1 || got[0].Code != agentapi.CodeCleartextFromPeer || got[0].Object != "node "+l.client.apiNode.Name {
		t.Errorf("got senders %v and problems %v, want both addresses of the client, and a problem that names it", ages, got)
	}

	l.enableEncryption(l.client)
	readable := l.startPlaintextCounter()
	for _, conn := range conns {
		l.requireEcho(conn, plaintextMarker)
	}
	counted := l.countedPackets(l.server, compile.CountsCleartext)
	l.connectAndEcho(l.client.testNetns, l.server.apiNode.InterfaceIPs, plaintextMarker)
	if got := readable(); got > 0 {
		t.Errorf("once the client's agent runs, got %d readable packets on the underlay, want none", got)
	}
	if got := l.countedPackets(l.server, compile.CountsCleartext); counted == 0 || got != counted {
		t.Errorf("got %d unencrypted packets and later %d, want some and then no more", counted, got)
	}
}

//kith:guest
func TestAddressesMissingFromNodeStatusStayReachable(t *testing.T) {
	l := newNodeLab(t)
	l.enableEncryption(l.client)
	l.overwriteMarks(1)
	floating, routed := kithtest.Addrs("172.31.0.99", "fd00:31::99"), kithtest.Addrs("198.51.100.1", "fd00:51::1")
	l.addAddresses(l.server, "eth0", floating)
	l.addHostPorts(floating)
	l.addAddresses(l.server, "lo", routed)
	for i, addr := range routed {
		l.startEchoServer(l.server.testNetns, netip.AddrPortFrom(addr, echoPort))
		l.startEchoServer(l.server.pod, netip.AddrPortFrom(l.server.attachment.Addresses[i], echoPort))
		mustDo(t, "add a route", l.client.do(func() error {
			return netlink.RouteAdd(&netlink.Route{Dst: ipNet(hostPrefixes(routed)[i]), Gw: l.server.apiNode.InterfaceIPs[i].AsSlice()})
		}))
	}
	for _, from := range []*testNetns{l.client.testNetns, l.client.pod} {
		l.connectAndEcho(from, slices.Concat(floating, routed), "hello")
	}
	if got := l.countedPackets(l.server, compile.CountsCleartext); got > 0 {
		t.Errorf("got %d packets reported as cleartext, want none: peers cannot encrypt to these addresses", got)
	}
}

func TestConnectionsToFloatingIPSurviveEnablingEncryption(t *testing.T) {
	l := newNodeLab(t)
	// Load a table without encryption first, so that conntrack tracks the connections.
	l.loadTable(l.client, compilerNetwork(l.client.apiNode.Name, l.apiNodes(), nil))
	floating := kithtest.Addrs("172.31.0.99", "fd00:31::99")
	l.addAddresses(l.client, "eth0", floating)
	for _, addr := range floating {
		l.startEchoServer(l.client.testNetns, netip.AddrPortFrom(addr, echoPort))
	}
	conns := l.connectAndEcho(l.server.testNetns, floating, "before the guard")
	l.enableEncryption(l.client)
	for _, conn := range conns {
		l.requireEcho(conn, "with the guard")
	}
}

// TestForgedCleartextPacketCannotDivertConnectionFromTunnel checks that a forged unencrypted packet cannot make a node
// send a connection's packets outside the tunnel. The client's node forges the packets, so it has routes but no
// nftables table.
//
//kith:guest
func TestForgedCleartextPacketCannotDivertConnectionFromTunnel(t *testing.T) {
	// The rules treat this port as ephemeral. It is above ip_local_port_range, so Linux assigns it to no other socket.
	const clientPort = 61000
	l := newNodeLab(t)
	l.applyRoutes(l.client)
	readable := l.startPlaintextCounter()
	datagram, syn := []byte{0, 8, 0, 0}, []byte{0, 0, 0, 1, 0, 0, 0, 0, 0x50, 2, 0xff, 0xff, 0, 0, 0, 0}
	for family, addr := range l.server.apiNode.InterfaceIPs {
		at, peer := netip.AddrPortFrom(addr, 9000), l.client.apiNode.InterfaceIPs[family]
		push := func(what string, send func(string) error, receiver net.Conn) {
			t.Helper()
			mustDo(t, what, send(plaintextMarker))
			l.readUntil(receiver, plaintextMarker)
			if got := readable(); got > 0 {
				t.Errorf("%s to %s: got %d readable packets on the underlay, want none", what, peer, got)
			}
		}
		sendTo := func(conn *net.UDPConn, to netip.AddrPort) func(string) error {
			return func(text string) error { _, err := conn.WriteToUDPAddrPort([]byte(text), to); return err }
		}

		server, client := l.listenUDP(l.server.testNetns, at), l.dial(l.client.testNetns, "udp", clientPort+family, at)
		from := netip.AddrPortFrom(peer, uint16(clientPort+family))
		l.connectAndEcho(l.client.testNetns, []netip.Addr{addr}, "handshake")
		_, _ = io.WriteString(client, "subscribe")
		l.readUntil(server, "subscribe")
		l.forgeCleartext(unix.IPPROTO_UDP, from, at, datagram)
		push("a datagram of a tunneled flow", sendTo(server, from), client)

		// Forge a packet for a flow that the server's node is about to open, from an ephemeral port to a fixed port.
		from, at = netip.AddrPortFrom(peer, 53), netip.AddrPortFrom(addr, clientPort)
		resolver, socket := l.listenUDP(l.client.testNetns, from), l.listenUDP(l.server.testNetns, at)
		l.forgeCleartext(unix.IPPROTO_UDP, from, at, datagram)
		push("a query whose ports were guessed", sendTo(socket, from), resolver)

		at = netip.AddrPortFrom(addr, 9000)
		listener, stream := l.listenTCP(l.server.testNetns, at), l.dial(l.client.testNetns, "tcp", clientPort+family, at)
		accepted, err := listener.Accept()
		mustDo(t, "accept", err)
		t.Cleanup(func() { accepted.Close() })
		mustDo(t, "flush conntrack", l.server.do(func() error { return netlink.ConntrackTableFlush(netlink.ConntrackTable) }))
		l.forgeCleartext(unix.IPPROTO_TCP, netip.AddrPortFrom(peer, uint16(clientPort+family)), at, syn)
		push("a segment after conntrack lost its connection", func(text string) error { _, err := io.WriteString(accepted, text); return err }, stream)
	}
}

//kith:guest
func TestMasqueradingKeepsPrivilegedSourcePortsBelow1024(t *testing.T) {
	l := newNodeLab(t)
	port := 831
	check := func(mode string) {
		for _, addr := range l.server.apiNode.InterfaceIPs {
			for _, network := range []string{"tcp", "udp"} {
				for _, from := range []int{port, port + 1024} {
					got := l.requireEcho(l.dial(l.client.pod, network, from, netip.AddrPortFrom(addr, echoPort)), "hello").Port()
					if got < 1024 != (from < 1024) {
						t.Errorf("%s, %s to %s: got source port %d for %d, want one on the same side of 1024", mode, network, addr, got, from)
					}
				}
				port++
			}
		}
	}
	l.loadTable(l.client, compilerNetwork(l.client.apiNode.Name, l.apiNodes(), nil))
	l.server.apiNode.NodeTraffic = ""
	l.enableEncryption(l.server)
	check("without encryptNodes")
	l.server.apiNode.NodeTraffic = overlay.FromAllNodes
	l.enableEncryption(l.server)
	l.enableEncryption(l.client)
	check("with encryptNodes")
}

func TestClientsGetNoExemptSourcePort(t *testing.T) {
	l := newNodeLab(t)
	l.enableEncryption(l.client)
	const reserved = "/proc/sys/net/ipv4/ip_local_reserved_ports"
	var got []byte
	mustDo(t, "reserve the ports", l.client.do(func() (err error) {
		err = errors.Join(
			os.WriteFile("/proc/sys/net/ipv4/ip_local_port_range", fmt.Appendf(nil, "%d %d", exemptPort, exemptPort+1), 0),
			os.WriteFile(reserved, []byte("7000-8000,30000"), 0),
			l.client.device.ReserveSourcePorts(slices.Concat(l.localSettings(l.client).Routing.BypassPorts(51820))))
		got, _ = os.ReadFile(reserved)
		return err
	}))
	if want := "6443,7000-8000,10250,30000,51820-51821\n"; string(got) != want {
		t.Errorf("got the reserved ports %q, want %q", got, want)
	}
	readable := l.startPlaintextCounter()
	conn := l.dial(l.client.testNetns, "tcp", 0, netip.AddrPortFrom(l.server.apiNode.InterfaceIPs[1], echoPort))
	if source := l.requireEcho(conn, plaintextMarker); source.Port() == exemptPort {
		t.Errorf("got the source %s, want another port", source)
	}
	if got := readable(); got > 0 {
		t.Errorf("got %d readable packets on the underlay, want none", got)
	}
}
