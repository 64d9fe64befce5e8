//go:build kernel

package wireguard_test

import (
	"context"
	"io"
	"net"
	"net/netip"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/wireguard"
)

const echoPort = 7

// startEchoServers starts a UDP echo server on the mesh IP and the pod IP of each of the node's CIDRs.
func (n *testNode) startEchoServers() {
	n.network.tb.Helper()
	for _, cidr := range n.object.PodCIDRs {
		n.startEchoServer(overlay.MeshAddress(cidr))
		n.startEchoServer(podAddr(cidr))
	}
}

// startEchoServer starts a UDP echo server on addr, which need not be assigned yet. Each address has its own socket, so
// that replies have the right source IP.
func (n *testNode) startEchoServer(addr netip.Addr) {
	n.network.tb.Helper()
	listen := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		return c.Control(func(fd uintptr) { unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_FREEBIND, 1) })
	}}
	var conn net.PacketConn
	var err error
	n.do(func() {
		conn, err = listen.ListenPacket(context.Background(), "udp", netip.AddrPortFrom(addr, echoPort).String())
	})
	if err != nil {
		n.network.tb.Fatalf("%s: listen on %s: %v", n.object.Name, addr, err)
	}
	n.network.tb.Cleanup(func() { conn.Close() })
	go func() {
		buf := make([]byte, 65536)
		for {
			size, from, err := conn.ReadFrom(buf)
			if err != nil {
				return
			}
			conn.WriteTo(buf[:size], from)
		}
	}()
}

// dialEcho opens a UDP socket from the node to the echo server at an IP.
func (n *testNode) dialEcho(to netip.Addr) (conn *net.UDPConn, err error) {
	n.do(func() {
		conn, err = net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(to, echoPort)))
	})
	return conn, err
}

// reaches reports whether the echo server at an IP replies within limit.
func (n *testNode) reaches(to netip.Addr, limit time.Duration) bool {
	for end := time.Now().Add(limit); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		if n.pingOnce(to) {
			return true
		}
	}
	return false
}

func (n *testNode) pingOnce(to netip.Addr) bool {
	conn, err := n.dialEcho(to)
	if err != nil {
		return false
	}
	defer conn.Close()
	return echoRoundTrip(conn, 300*time.Millisecond)
}

func echoRoundTrip(conn *net.UDPConn, wait time.Duration) bool {
	if _, err := conn.Write([]byte("kith")); err != nil {
		return false
	}
	conn.SetReadDeadline(time.Now().Add(wait))
	buf := make([]byte, 16)
	size, err := conn.Read(buf)
	return err == nil && string(buf[:size]) == "kith"
}

func mustReach(tb testing.TB, from *testNode, to netip.Addr) {
	tb.Helper()
	if !from.reaches(to, testTimeout) {
		tb.Errorf("%s does not reach %s", from.object.Name, to)
	}
}

// mustReachAll checks that every node reaches the mesh and pod IPs of every other node, in both IP families.
func (tn *testNetwork) mustReachAll() {
	tn.tb.Helper()
	for _, from := range tn.nodes {
		for _, to := range tn.nodes {
			if from == to {
				continue
			}
			for _, cidr := range to.object.PodCIDRs {
				mustReach(tn.tb, from, overlay.MeshAddress(cidr))
				mustReach(tn.tb, from, podAddr(cidr))
			}
		}
	}
}

// transferTCP sends size bytes over TCP and returns how long it took.
func transferTCP(tb testing.TB, from, to *testNode, addr netip.Addr, size int) time.Duration {
	tb.Helper()
	var listener *net.TCPListener
	var err error
	to.do(func() { listener, err = net.ListenTCP("tcp", net.TCPAddrFromAddrPort(netip.AddrPortFrom(addr, 0))) })
	if err != nil {
		tb.Fatalf("listen on %s: %v", addr, err)
	}
	defer listener.Close()
	received := make(chan int64, 1)
	go func() {
		conn, err := listener.Accept()
		if err != nil {
			received <- 0
			return
		}
		defer conn.Close()
		n, _ := io.Copy(io.Discard, conn)
		received <- n
	}()
	return sendTCP(tb, from, listener.Addr().(*net.TCPAddr), size, received)
}

func sendTCP(tb testing.TB, from *testNode, to *net.TCPAddr, size int, received chan int64) time.Duration {
	tb.Helper()
	var conn *net.TCPConn
	var err error
	from.do(func() { conn, err = net.DialTCP("tcp", nil, to) })
	if err != nil {
		tb.Fatalf("dial %s: %v", to, err)
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(testTimeout))
	start := time.Now()
	chunk := make([]byte, 128<<10)
	for left := size; left > 0; left -= len(chunk) {
		if _, err := conn.Write(chunk[:min(left, len(chunk))]); err != nil {
			tb.Fatalf("send to %s: %v", to, err)
		}
	}
	conn.CloseWrite()
	if n := <-received; n != int64(size) {
		tb.Errorf("%s received %d of %d bytes", to, n, size)
	}
	return time.Since(start)
}

// TestPausedWireGuardGoLosesNoPackets checks that packets are queued, not dropped, while wireguard-go is stopped with
// SIGSTOP on either node.
func TestPausedWireGuardGoLosesNoPackets(t *testing.T) {
	l := newTestNetwork(t, 1500)
	l.requireMode(wireguard.Userspace)
	packets := maxInFlight(l.mode)
	a, b := l.addNode(overlay.IPv4), l.addNode(overlay.IPv4)
	b.startEchoServers()
	l.reconcile()
	mustReach(t, a, podAddr(b.object.PodCIDRs[0]))
	for _, stalled := range []*testNode{a, b} {
		s := newUDPStream(a.netnsThread, b)
		if err := stalled.process.Process.Signal(syscall.SIGSTOP); err != nil {
			t.Fatal(err)
		}
		for s.inFlight() < packets {
			select {
			case <-s.done:
				_ = stalled.process.Process.Signal(syscall.SIGCONT)
				t.Fatalf("send while %s is stalled: %v", stalled.object.Name, s.err)
			case <-time.After(time.Millisecond):
			}
		}
		if err := stalled.process.Process.Signal(syscall.SIGCONT); err != nil {
			t.Fatal(err)
		}
		if sent, lost := s.stop(); lost > 0 {
			t.Errorf("%s stalled for %d packets: %d of %d lost", stalled.object.Name, packets, lost, sent)
		}
	}
}
