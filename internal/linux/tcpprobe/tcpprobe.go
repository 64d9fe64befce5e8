// Package tcpprobe acts on TCP connections whose sockets belong to other processes, by sending crafted segments.
//
// Both operations rely on a TCP endpoint answering an unacceptable segment with an ACK that has its current sequence
// numbers (RFC 9293, section 3.10.7.4). They work in the network namespace of the calling thread, and need CAP_NET_RAW.
package tcpprobe

import (
	"errors"
	"fmt"
	"net/netip"

	"golang.org/x/sys/unix"
)

// Connection is a TCP connection, as one of its ends sees it.
type Connection struct{ Local, Remote netip.AddrPort }

// RequestACK makes the remote end of a local socket send an ACK, if that end still exists.
func RequestACK(c Connection) (err error) {
	// The sequence numbers are unknown. One of these segments has both numbers in the past, which is the only kind that
	// conntrack translates and other stateful firewalls pass.
	for i := range uint32(4) {
		err = errors.Join(err, sendRouted(segment{from: c.Local, to: c.Remote, seq: i << 31, ack: i >> 1 << 31, flags: flagACK}))
	}
	return err
}

// sendRouted sends a segment through this host's routes and netfilter. Its source need not be one of the host's IPs.
func sendRouted(s segment) (err error) {
	family := unix.AF_INET
	if s.from.Addr().Is6() {
		family = unix.AF_INET6
	}
	fd, err := unix.Socket(family, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW)
	if err != nil {
		return fmt.Errorf("open a raw socket: %w", err)
	}
	defer func() { err = errors.Join(err, unix.Close(fd)) }()
	// Binding lets routing rules select by source.
	if err := unix.Bind(fd, sockaddr(s.from.Addr())); err != nil && !errors.Is(err, unix.EADDRNOTAVAIL) {
		return fmt.Errorf("bind to %s: %w", s.from.Addr(), err)
	}
	return unix.Sendto(fd, s.packet(), unix.MSG_DONTWAIT, sockaddr(s.to.Addr()))
}

func sockaddr(a netip.Addr) unix.Sockaddr {
	if a.Is4() {
		return &unix.SockaddrInet4{Addr: a.As4()}
	}
	return &unix.SockaddrInet6{Addr: a.As16()}
}
