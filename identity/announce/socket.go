package announce

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"syscall"

	"golang.org/x/net/bpf"
	"golang.org/x/net/ipv4"
	"golang.org/x/sys/unix"
)

// socket is a UDP socket that is bound to one of this node's IPs inside the WireGuard tunnel.
type socket struct {
	conn    *net.UDPConn
	address netip.Addr
}

// listen binds a socket to address, which need not be assigned to an interface yet.
func listen(address netip.AddrPort) (*socket, error) {
	config := net.ListenConfig{Control: func(_, _ string, raw syscall.RawConn) error {
		var failed error
		// IP_FREEBIND also applies to IPv6 sockets.
		err := raw.Control(func(fd uintptr) { failed = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_FREEBIND, 1) })
		return errors.Join(err, failed)
	}}
	conn, err := config.ListenPacket(context.Background(), "udp", address.String())
	if err != nil {
		return nil, fmt.Errorf("listen for pod IP announcements on %s: %w", address, err)
	}
	return &socket{conn: conn.(*net.UDPConn), address: address.Addr()}, nil
}

// restrictToDevices attaches a BPF filter that accepts only packets that arrive on the given interfaces. Checking the
// source IP is not enough, because a local process can forge it. IP_PKTINFO cannot replace the filter: for a locally
// sent packet, it reports the interface that has the destination IP.
func (s *socket) restrictToDevices(devices []int) error {
	program := []bpf.Instruction{bpf.LoadExtension{Num: bpf.ExtInterfaceIndex}}
	for _, index := range devices {
		program = append(program, bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: uint32(index), SkipTrue: 1}, bpf.RetConstant{Val: 1 << 16})
	}
	raw, err := bpf.Assemble(append(program, bpf.RetConstant{Val: 0}))
	if err == nil {
		err = ipv4.NewPacketConn(s.conn).SetBPF(raw)
	}
	if err != nil {
		return fmt.Errorf("restrict socket %s to the mesh's interfaces: %w", s.address, err)
	}
	return nil
}

// send sends a packet and ignores errors. A lost announcement is harmless, because it is retransmitted and the API
// server later reports the same IPs.
func (s *socket) send(packet []byte, to netip.AddrPort) {
	_, _ = s.conn.WriteToUDPAddrPort(packet, to)
}

// receive calls handle for each packet until the socket is closed.
func (s *socket) receive(handle func(packet []byte, from netip.AddrPort)) {
	b := make([]byte, maxPacketLength+1)
	for {
		n, from, err := s.conn.ReadFromUDPAddrPort(b)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			continue
		}
		handle(b[:n], netip.AddrPortFrom(from.Addr().Unmap(), from.Port()))
	}
}
