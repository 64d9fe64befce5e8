//go:build kernel

package datapathtest

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/kithtest"
)

// packetSocket returns an AF_PACKET socket that captures on all links of an endpoint's namespace.
func packetSocket(t testing.TB, p endpoint) int {
	t.Helper()
	var fd int
	var err error
	kithtest.InNamespace(t, p.ns, func() {
		fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, int(htons(unix.ETH_P_ALL)))
	})
	must(t, "open packet socket", err)
	return fd
}

func htons(v uint16) uint16 { return v<<8 | v>>8 }

// inject sends an Ethernet frame from a host to the router.
func (l *lab) inject(p *labHost, frame []byte) {
	l.Helper()
	fd := packetSocket(l, p.endpoint)
	defer unix.Close(fd)
	to := &unix.SockaddrLinklayer{Ifindex: l.linkByName(p, p.linkName).Attrs().Index, Protocol: htons(unix.ETH_P_ALL)}
	must(l, "inject", unix.Sendto(fd, frame, 0, to))
}

// capturesMarker runs do, and reports whether a frame that contains marker arrives at an endpoint.
func (l *lab) capturesMarker(at endpoint, marker string, timeout time.Duration, do func()) bool {
	l.Helper()
	return l.captureFrame(at, marker, timeout, do) != nil
}

// captureFrame runs do, and returns the first incoming frame at an endpoint that contains marker, or nil after the
// timeout.
func (l *lab) captureFrame(at endpoint, marker string, timeout time.Duration, do func()) []byte {
	l.Helper()
	fd := packetSocket(l, at)
	defer unix.Close(fd)
	do()
	b := make([]byte, 2048)
	for end := time.Now().Add(timeout); time.Now().Before(end); {
		left := unix.NsecToTimeval(int64(max(time.Until(end), time.Millisecond)))
		must(l, "set deadline", unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &left))
		n, from, err := unix.Recvfrom(fd, b, 0)
		if err != nil {
			continue
		}
		if link, ok := from.(*unix.SockaddrLinklayer); ok && link.Pkttype != unix.PACKET_OUTGOING && bytes.Contains(b[:n], []byte(marker)) {
			return b[:n]
		}
	}
	return nil
}

// hostOf returns the host whose namespace contains an endpoint.
func (l *lab) hostOf(e endpoint) *labHost {
	for _, p := range append([]*labHost{l.router, l.mesh, l.outside}, l.pods...) {
		if p.ns == e.ns {
			return p
		}
	}
	l.Fatalf("no host contains %s", e.name)
	return nil
}

// frameToRouter wraps a packet in an Ethernet frame from a host's real MAC address to the router's.
func (l *lab) frameToRouter(p *labHost, pkt ipPacket) []byte {
	router := l.linkByName(l.router, p.routerVeth).Attrs().HardwareAddr
	return pkt.ethernetFrame(p.mac, router)
}

func newMarker() string { return fmt.Sprintf("word-%016x", rand.Uint64()) }

// deliversSCTP injects an SCTP INIT packet, and reports whether it arrives. It builds the packet itself because not
// every kernel has SCTP sockets.
func (l *lab) deliversSCTP(f testFlow, timeout time.Duration) bool {
	marker := newMarker()
	pkt := sctpPacket(f, uint16(30000+rand.IntN(20000)), marker)
	send := func() { l.sendRaw(f, pkt.payload) }
	if from := l.hostOf(f.from); from != l.router {
		send = func() { l.inject(from, l.frameToRouter(from, pkt)) }
	}
	if f.to.ns == l.router.ns {
		return l.deliversToNode(f, marker, timeout, send)
	}
	return l.capturesMarker(f.to, marker, timeout, send)
}

// deliversToNode runs do, and reports whether marker reaches a raw IP socket of the router. It does not use a packet
// socket, because a packet socket would also see packets that the input hook drops.
func (l *lab) deliversToNode(f testFlow, marker string, timeout time.Duration, do func()) bool {
	var conn net.PacketConn
	var err error
	kithtest.InNamespace(l, f.to.ns, func() { conn, err = net.ListenPacket(rawNetwork(f), f.Destination.String()) })
	if err != nil {
		l.Errorf("open raw socket: %v", err)
		return false
	}
	defer conn.Close()
	do()
	_ = conn.SetReadDeadline(time.Now().Add(timeout))
	for b := make([]byte, 2048); ; {
		n, _, err := conn.ReadFrom(b)
		if err != nil {
			return false
		}
		if bytes.Contains(b[:n], []byte(marker)) {
			return true
		}
	}
}

func rawNetwork(f testFlow) string {
	if f.Source.Is6() {
		return fmt.Sprintf("ip6:%d", f.Protocol)
	}
	return fmt.Sprintf("ip4:%d", f.Protocol)
}

// sendRaw sends a payload from the router through a raw IP socket. It ignores EPERM, which means that the output hook
// dropped the packet.
func (l *lab) sendRaw(f testFlow, payload []byte) {
	kithtest.InNamespace(l, f.from.ns, func() {
		conn, err := net.DialIP(rawNetwork(f), &net.IPAddr{IP: f.Source.AsSlice()}, &net.IPAddr{IP: f.Destination.AsSlice()})
		if err != nil {
			l.Errorf("open raw socket: %v", err)
			return
		}
		defer conn.Close()
		if _, err = conn.Write(payload); err != nil && !errors.Is(err, unix.EPERM) {
			l.Errorf("send: %v", err)
		}
	})
}
