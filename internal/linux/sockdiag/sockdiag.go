// Package sockdiag lists the TCP and UDP sockets of the calling thread's network namespace, through sock_diag(7). If
// the kernel lacks the module tcp_diag or udp_diag, the package reads /proc/net instead. That is not the first choice,
// because /proc/net cannot select a port and omits a socket's interface and IPV6_V6ONLY.
//
// The package reads a dump itself, because the netlink libraries cannot stop one early, and a pod decides how many
// sockets it has. It can also find and abort a single TCP connection.
package sockdiag

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
)

// States is a set of socket states.
type States uint32

// UDP sockets use two of TCP's states (include/net/tcp_states.h).
const (
	Established States = 1 << unix.BPF_TCP_ESTABLISHED // also a connected UDP socket
	SynSent     States = 1 << unix.BPF_TCP_SYN_SENT
	closed      States = 1 << unix.BPF_TCP_CLOSE // also an unconnected UDP socket
	listen      States = 1 << unix.BPF_TCP_LISTEN
)

// Listening returns the state in which a socket of the IP protocol accepts any client.
func Listening(protocol uint8) States {
	if protocol == unix.IPPROTO_UDP {
		return closed
	}
	return listen
}

// Query selects sockets.
type Query struct {
	// Family is AF_INET or AF_INET6. An IPv6 socket may have an IPv4 connection.
	Family    uint8
	Protocol  uint8
	States    States
	LocalPort uint16 // 0 selects all ports
	Limit     int    // the number of sockets after which List stops; 0 means no limit
	WithIdle  bool   // sets Socket.Idle
}

// Socket describes one socket. IPv4-mapped addresses are converted to IPv4.
type Socket struct {
	Local, Remote netip.AddrPort
	State         States
	Interface     uint32 // the index of the interface to which the socket is bound, 0 for none, or UnknownInterface
	// Idle is the time since a TCP socket received a segment. It is 0 if that is unknown.
	Idle time.Duration
	// IPv6Only is the IPV6_V6ONLY option of a listening socket. It is unknown if Interface is UnknownInterface.
	IPv6Only bool
}

// UnknownInterface is the Interface of a socket that was read from /proc/net.
const UnknownInterface = ^uint32(0)

// The layouts of struct inet_diag_req_v2 and struct inet_diag_msg (include/uapi/linux/inet_diag.h). The first two bytes
// are the family and protocol in a request, and the family and state in a reply.
const (
	requestLen, requestStatesAt, requestLocalPortAt = 56, 4, 8

	replyLocalPortAt, replyRemotePortAt = 4, 6
	replyLocalIPAt, replyRemoteIPAt     = 8, 24
	replyInterfaceAt, replyLen          = 40, 72

	// The attribute INET_DIAG_INFO has a struct tcp_info (include/uapi/linux/tcp.h), whose times are in milliseconds.
	requestExtensionsAt, attributeInfo = 2, 2
	infoLastDataAt, infoLastACKAt      = 52, 56

	attributeIPv6Only = 11 // INET_DIAG_SKV6ONLY

	// bufferLen holds any part of a dump. A part exceeds 8 KiB only for a reader with a larger buffer.
	bufferLen = 8 << 10
)

// List returns the sockets that q selects.
func List(q Query) ([]Socket, error) {
	all, err := listFromNetlink(q)
	// The kernel returns ENOENT without the protocol's module, and EPROTONOSUPPORT without sock_diag itself.
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.EPROTONOSUPPORT) {
		return listFromProc(q)
	}
	return all, err
}

func listFromNetlink(q Query) (all []Socket, err error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return nil, fmt.Errorf("open sock_diag: %w", err)
	}
	defer func() { _ = unix.Close(fd) }()
	if err := unix.Sendto(fd, q.encode(), 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}); err != nil {
		return nil, fmt.Errorf("query sock_diag: %w", err)
	}
	for buffer := make([]byte, bufferLen); ; {
		messages, err := receive(fd, buffer)
		if err != nil {
			return nil, fmt.Errorf("read from sock_diag: %w", err)
		}
		for _, m := range messages {
			if m.Header.Type == unix.NLMSG_DONE || m.Header.Type == unix.NLMSG_ERROR {
				return all, parseError(m.Data)
			}
			if s, ok := parseSocket(m.Data); ok {
				if all = append(all, s); len(all) == q.Limit {
					return all, nil
				}
			}
		}
	}
}

// receive returns the next part of a dump. It never waits, because the kernel has queued that part before the previous
// system call on the socket returned.
func receive(fd int, buffer []byte) ([]syscall.NetlinkMessage, error) {
	n, _, err := unix.Recvfrom(fd, buffer, unix.MSG_DONTWAIT)
	if err != nil {
		return nil, err
	}
	return syscall.ParseNetlinkMessage(buffer[:n])
}

func (q Query) encode() []byte {
	body := make([]byte, requestLen)
	body[0], body[1] = q.Family, q.Protocol
	if q.WithIdle {
		body[requestExtensionsAt] = 1 << (attributeInfo - 1)
	}
	binary.NativeEndian.PutUint32(body[requestStatesAt:], uint32(q.States))
	binary.BigEndian.PutUint16(body[requestLocalPortAt:], q.LocalPort)
	header, _ := binary.Append(nil, binary.NativeEndian, unix.NlMsghdr{ // a fixed-size value cannot fail
		Len: unix.NLMSG_HDRLEN + requestLen, Type: unix.SOCK_DIAG_BY_FAMILY, Flags: unix.NLM_F_REQUEST | unix.NLM_F_DUMP,
	})
	return append(header, body...)
}

// parseError returns the error in the last message of a dump, which starts with 0 or a negative errno.
func parseError(data []byte) error {
	if len(data) < 4 || binary.NativeEndian.Uint32(data) == 0 {
		return nil
	}
	return unix.Errno(-binary.NativeEndian.Uint32(data))
}

func parseSocket(data []byte) (Socket, bool) {
	if len(data) < replyLen {
		return Socket{}, false
	}
	address := func(ipAt, portAt int) netip.AddrPort {
		ip := netip.AddrFrom16([16]byte(data[ipAt:])).Unmap()
		if data[0] == unix.AF_INET {
			ip = netip.AddrFrom4([4]byte(data[ipAt:]))
		}
		return netip.AddrPortFrom(ip, binary.BigEndian.Uint16(data[portAt:]))
	}
	return Socket{
		Local: address(replyLocalIPAt, replyLocalPortAt), Remote: address(replyRemoteIPAt, replyRemotePortAt),
		State: 1 << data[1], Interface: binary.NativeEndian.Uint32(data[replyInterfaceAt:]), Idle: parseIdle(data[replyLen:]),
		IPv6Only: bytes.Equal(nfnetlink.Attributes(data[replyLen:]).Bytes(attributeIPv6Only), []byte{1}),
	}, true
}

func parseIdle(attributes []byte) time.Duration {
	for a := range nfnetlink.Attributes(attributes).All() {
		if a.Type == attributeInfo && len(a.Value) >= infoLastACKAt+4 {
			return time.Millisecond * time.Duration(min(binary.NativeEndian.Uint32(a.Value[infoLastDataAt:]), binary.NativeEndian.Uint32(a.Value[infoLastACKAt:])))
		}
	}
	return 0
}
