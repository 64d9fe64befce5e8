package probe

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/overlay/path"
)

// The combined sizes of the IP and UDP headers, which count toward a probe's size.
const (
	ipv4UDPHeaderBytes = 20 + 8
	ipv6UDPHeaderBytes = 40 + 8
)

// socket is a UDP socket for probes, bound to one mesh IP.
type socket struct {
	conn         *net.UDPConn
	headerBytes  int
	trafficClass int // the current IPv4 TOS or IPv6 traffic class, which contains the ECN bits
}

// ect1 is the ECN codepoint ECT(1). Kith uses it to mark a probe that must not be fragmented, because other traffic,
// apart from L4S, rarely uses this codepoint.
const ect1 = 1

// listen returns a socket bound to address, which need not be assigned to an interface yet.
func listen(address netip.AddrPort) (*socket, error) {
	config := net.ListenConfig{Control: func(_, _ string, raw syscall.RawConn) error {
		var failed error
		err := raw.Control(func(fd uintptr) { failed = setSocketOptions(int(fd), address.Addr()) })
		return errors.Join(err, failed)
	}}
	conn, err := config.ListenPacket(context.Background(), "udp", address.String())
	if err != nil {
		return nil, fmt.Errorf("listen for probes on %s: %w", address, err)
	}
	s := &socket{conn: conn.(*net.UDPConn), headerBytes: ipv4UDPHeaderBytes}
	if address.Addr().Is6() {
		s.headerBytes = ipv6UDPHeaderBytes
	}
	return s, nil
}

// setSocketOptions allows binding to an unassigned IP, and makes the socket ignore the route's MTU and never fragment.
func setSocketOptions(fd int, address netip.Addr) error {
	level, discover, probe, bind := unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_PROBE, unix.IP_FREEBIND
	if address.Is6() {
		level, discover, probe, bind = unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER, unix.IPV6_PMTUDISC_PROBE, unix.IPV6_FREEBIND
	}
	return errors.Join(
		unix.SetsockoptInt(fd, level, bind, 1),
		unix.SetsockoptInt(fd, level, discover, probe),
	)
}

// sendProbe sends a probe, marked with ECT(1) if it must not be fragmented.
func (s *socket) sendProbe(p path.Probe, to netip.AddrPort) {
	class := 0
	if p.DontFragment {
		class = ect1
	}
	if err := s.setTrafficClass(class); err != nil {
		return // the probe will time out and count as lost
	}
	s.send(packet{kindRequest, p.Number}, p.Size, to)
}

// setTrafficClass sets the TOS or traffic class of the packets sent from now on.
func (s *socket) setTrafficClass(class int) error {
	if class == s.trafficClass {
		return nil
	}
	raw, err := s.conn.SyscallConn()
	if err != nil {
		return fmt.Errorf("mark probes: %w", err)
	}
	level, option := unix.IPPROTO_IP, unix.IP_TOS
	if s.headerBytes == ipv6UDPHeaderBytes {
		level, option = unix.IPPROTO_IPV6, unix.IPV6_TCLASS
	}
	var failed error
	err = raw.Control(func(fd uintptr) { failed = unix.SetsockoptInt(int(fd), level, option, class) })
	if err = errors.Join(err, failed); err != nil {
		return fmt.Errorf("mark probes: %w", err)
	}
	s.trafficClass = class
	return nil
}

// send sends p, padded to an IP packet of the given size. It ignores errors, because an unsent probe simply counts as
// lost.
func (s *socket) send(p packet, size int, to netip.AddrPort) {
	_, _ = s.conn.WriteToUDPAddrPort(p.encode(size-s.headerBytes), to)
}

// receiveLoop calls handle with each valid packet and the bytes after its header, until the socket is closed.
func (s *socket) receiveLoop(handle func(*socket, packet, netip.AddrPort, []byte)) {
	b := make([]byte, math.MaxUint16) // fits a probe's padding, whose length shows what the path carries
	for {
		n, from, err := s.conn.ReadFromUDPAddrPort(b)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			continue
		}
		if p, err := parse(b[:n]); err == nil {
			handle(s, p, netip.AddrPortFrom(from.Addr().Unmap(), from.Port()), b[headerLength:n])
		}
	}
}
