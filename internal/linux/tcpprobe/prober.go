package tcpprobe

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"
)

const (
	// probeSequence is the sequence number of all probes. Any number draws a response.
	probeSequence = 0
	// receiveBufferBytes holds the responses to a few thousand probes.
	receiveBufferBytes = 2 << 20
)

// Path is how a segment leaves this host. With the zero Path, it passes the host's routes and netfilter. Otherwise it
// is put directly on a link, and bypasses both.
type Path struct {
	Link int     // the interface index
	MAC  [6]byte // of the receiver, if the link has MAC addresses
}

// Prober resets the connections of other hosts, as if their remote ends had sent a RST. Each Connection is given as the
// host that is reset sees it.
//
// A host accepts a RST only with the exact sequence number (RFC 5961). The Prober learns that number from the host's
// response to a probe. Unlike destroying the sockets, this also works for a pod that has its own kernel.
type Prober struct {
	fd       int // a packet socket for all interfaces
	file     *os.File
	attached []bpf.Instruction
}

// Open returns a Prober, which receives nothing until Listen is called. While it is open, the kernel runs its filter
// for every packet that the host receives.
func Open() (*Prober, error) {
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("open a packet socket: %w", err)
	}
	p := &Prober{fd: fd, file: os.NewFile(uintptr(fd), "packet socket")}
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, receiveBufferBytes) // refused in a user namespace
	err = errors.Join(
		p.Listen(&Filter{}),
		unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_IGNORE_OUTGOING, 1),
		unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: networkOrder(unix.ETH_P_ALL)}))
	if err != nil {
		return nil, errors.Join(fmt.Errorf("set up a packet socket: %w", err), p.Close())
	}
	return p, nil
}

// Close closes the Prober, and makes Read return an error.
func (p *Prober) Close() error { return p.file.Close() }

// Listen selects the connections whose responses Read must return. Read may also return segments of others.
func (p *Prober) Listen(f *Filter) error {
	program := f.program()
	if slices.Equal(program, p.attached) {
		return nil // the kernel would compile it again
	}
	if err := attachFilter(p.fd, program); err != nil {
		return err
	}
	p.attached = program
	return nil
}

// ProbeServer makes the server of a connection send a Response.
func (p *Prober) ProbeServer(path Path, c Connection) error {
	return p.send(path, segment{from: c.Remote, to: c.Local, seq: probeSequence, flags: flagSYN})
}

// ProbeClient makes the client of a connection send a Response. It sends a SYN-ACK, because conntrack takes a SYN in
// that direction for invalid.
func (p *Prober) ProbeClient(path Path, c Connection) error {
	return p.send(path, segment{from: c.Remote, to: c.Local, seq: probeSequence, flags: flagSYN | flagACK})
}

// Reset ends a connection. next is from its Response.
func (p *Prober) Reset(path Path, c Connection, next uint32) error {
	return p.send(path, segment{from: c.Remote, to: c.Local, seq: next, flags: flagRST})
}

// Response is a segment from a probed host.
type Response struct {
	Connection
	// IsOpen means that the host has the connection. IsNew means that it has none, and that a listener has taken the
	// probe for a new one. In both cases, the host accepts a RST with the sequence number NextSeq.
	IsOpen, IsNew bool
	NextSeq       uint32
}

// Read waits for the next Response. It may run concurrently with the other methods.
func (p *Prober) Read() (Response, error) {
	for packet := make([]byte, maxResponseLen); ; {
		n, err := p.file.Read(packet)
		if err != nil {
			return Response{}, err
		}
		s, _ := parseSegment(packet[:n])
		flags := s.flags & (flagSYN | flagACK | flagRST)
		r := Response{
			Connection: Connection{Local: s.from, Remote: s.to}, NextSeq: s.ack,
			IsOpen: flags == flagACK, IsNew: flags == flagSYN|flagACK && s.ack == probeSequence+1,
		}
		if r.IsOpen || r.IsNew || flags&flagRST != 0 {
			return r, nil
		}
	}
}

func (p *Prober) send(path Path, s segment) error {
	if path == (Path{}) {
		return sendRouted(s)
	}
	to := unix.SockaddrLinklayer{Ifindex: path.Link, Halen: uint8(len(path.MAC)), Protocol: networkOrder(unix.ETH_P_IP)}
	if s.to.Addr().Is6() {
		to.Protocol = networkOrder(unix.ETH_P_IPV6)
	}
	copy(to.Addr[:], path.MAC[:])
	return unix.Sendto(p.fd, s.packet(), 0, &to)
}

func networkOrder(n uint16) uint16 {
	return binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, n))
}
