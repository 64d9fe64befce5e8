package tcpprobe

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

const (
	// maxUnanswered limits the segments whose answers must fit in the socket's buffer.
	maxUnanswered = 64
	// answerTimeout exceeds the time for which Linux answers only one such segment (net.ipv4.tcp_invalid_ratelimit).
	answerTimeout = 600 * time.Millisecond
	resetAttempts = 3
)

// Reset ends the connections of the host with the given MAC address on a link, such as a pod on its veth, as if their
// remote ends had sent a RST. The segments bypass this host's routes and netfilter.
//
// A host accepts a RST only with the exact sequence number (RFC 5961). Reset learns that number from the host's answer
// to a SYN. Unlike destroying the sockets, this also works for a pod that has its own kernel.
func Reset(link string, host [6]byte, all []Connection) (err error) {
	s, err := openLink(link, host)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.file.Close()) }()
	for chunk := range slices.Chunk(all, maxUnanswered) {
		remaining := map[Connection]bool{}
		for _, c := range chunk {
			remaining[c] = true
		}
		for range resetAttempts {
			if err := s.reset(remaining); err != nil {
				return fmt.Errorf("reset connections on %s: %w", link, err)
			}
		}
		if len(remaining) == maxUnanswered {
			return fmt.Errorf("reset connections on %s: the host does not answer", link)
		}
	}
	return nil
}

// linkSocket sends IP packets to one host on a link, and receives all packets of that link.
type linkSocket struct {
	fd   int
	file *os.File
	to   unix.SockaddrLinklayer
}

func openLink(name string, host [6]byte) (*linkSocket, error) {
	link, err := netlink.LinkByName(name)
	if err != nil {
		return nil, fmt.Errorf("find %s: %w", name, err)
	}
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("open a packet socket: %w", err)
	}
	s := &linkSocket{fd, os.NewFile(uintptr(fd), name), unix.SockaddrLinklayer{Ifindex: link.Attrs().Index, Halen: uint8(len(host))}}
	copy(s.to.Addr[:], host[:])
	if err := unix.Bind(fd, &unix.SockaddrLinklayer{Ifindex: s.to.Ifindex, Protocol: networkOrder(unix.ETH_P_ALL)}); err != nil {
		return nil, errors.Join(fmt.Errorf("bind to %s: %w", name, err), s.file.Close())
	}
	return s, nil
}

func networkOrder(n uint16) uint16 {
	return binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, n))
}

// send sends a segment from the remote end of c.
func (s *linkSocket) send(c Connection, flags uint8, seq uint32) error {
	if s.to.Protocol = networkOrder(unix.ETH_P_IP); c.Local.Addr().Is6() {
		s.to.Protocol = networkOrder(unix.ETH_P_IPV6)
	}
	return unix.Sendto(s.fd, segment{from: c.Remote, to: c.Local, seq: seq, flags: flags}.packet(), 0, &s.to)
}

// reset makes one attempt, and deletes the connections that the host has answered for.
func (s *linkSocket) reset(remaining map[Connection]bool) error {
	err := s.file.SetReadDeadline(time.Now().Add(answerTimeout))
	for c := range remaining {
		err = cmp.Or(err, s.send(c, flagSYN, 0))
	}
	for packet := make([]byte, 128); err == nil && len(remaining) > 0; {
		var n int
		n, err = s.file.Read(packet)
		answer, ok := parseSegment(packet[:n])
		if c := (Connection{answer.from, answer.to}); ok && remaining[c] {
			// A host that answers with a RST has already closed the connection.
			if delete(remaining, c); answer.flags&flagRST == 0 {
				err = s.send(c, flagRST, answer.ack)
			}
		}
	}
	if os.IsTimeout(err) {
		return nil
	}
	return err
}
