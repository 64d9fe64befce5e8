package veth

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/cni"
)

// Sizes, field offsets and values for sock_diag, from include/uapi/linux/inet_diag.h. The request is struct
// inet_diag_req_v2, and the reply is struct inet_diag_msg. Both start with the address family. Both contain a socket ID
// (at offset 8 in the request and 4 in the reply), which starts with the local port, the remote port and the local
// address.
const (
	diagRequestSize      = 56
	requestStatesOffset  = 4
	requestPortOffset    = 8
	replyPortOffset      = 4
	replyAddressOffset   = 8
	replyInterfaceOffset = 40      // idiag_if: the interface to which the socket is bound, or 0
	stateMaskListen      = 1 << 10 // bit of TCP_LISTEN
	stateMaskUnconnected = 1 << 7  // bit of TCP_CLOSE, the state of an unconnected UDP socket
	sockDiagByFamily     = 20      // netlink message type SOCK_DIAG_BY_FAMILY
)

// Listening reports whether a TCP or UDP socket in the attachment's sandbox is listening on the given address and port.
// If a.Netns is empty, it checks the host network namespace. It queries sock_diag for that port only.
func (l *Links) Listening(a cni.Attachment, protocol uint8, to netip.AddrPort) (bool, error) {
	onNode := a.Netns == ""
	if onNode {
		a.Netns = "/proc/thread-self/ns/net"
	}
	sandbox, err := openSandbox(a.Netns)
	if err != nil {
		return false, err
	}
	defer func() { _ = sandbox.Close() }()
	conn, err := netlink.Dial(unix.NETLINK_SOCK_DIAG, &netlink.Config{NetNS: int(sandbox.Fd())})
	if err != nil {
		return false, fmt.Errorf("open sock_diag in %s: %w", a.Netns, err)
	}
	defer func() { _ = conn.Close() }()
	var inconclusiveErr error
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		replies, err := conn.Execute(netlink.Message{
			Header: netlink.Header{Type: sockDiagByFamily, Flags: netlink.Request | netlink.Dump}, Data: newDiagRequest(family, protocol, to.Port()),
		})
		if err != nil {
			return false, fmt.Errorf("list sockets in %s: %w", a.Netns, err)
		}
		for _, reply := range replies {
			switch {
			case !listensOn(reply.Data, to):
			case onNode && boundToInterface(reply.Data):
				inconclusiveErr = errBoundToInterface
			default:
				return true, nil
			}
		}
	}
	return false, inconclusiveErr
}

// errBoundToInterface means that it is unknown whether the socket would receive the packet. That depends on the
// packet's ingress interface, which differs if traffic between nodes is encrypted.
var errBoundToInterface = errors.New("the only listening socket is bound to one of the node's interfaces")

func boundToInterface(socket []byte) bool {
	return len(socket) >= replyInterfaceOffset+4 && binary.NativeEndian.Uint32(socket[replyInterfaceOffset:]) != 0
}

func newDiagRequest(family, protocol uint8, port uint16) []byte {
	b := make([]byte, diagRequestSize)
	b[0], b[1] = family, protocol
	states := uint32(stateMaskListen)
	if protocol == unix.IPPROTO_UDP {
		states = stateMaskUnconnected
	}
	binary.NativeEndian.PutUint32(b[requestStatesOffset:], states)
	binary.BigEndian.PutUint16(b[requestPortOffset:], port)
	return b
}

// listensOn reports whether the socket in a sock_diag reply is bound to the port of to, and to its IP or the wildcard
// address.
func listensOn(socket []byte, to netip.AddrPort) bool {
	if len(socket) < replyAddressOffset+16 || binary.BigEndian.Uint16(socket[replyPortOffset:]) != to.Port() {
		return false
	}
	local := netip.AddrFrom16([16]byte(socket[replyAddressOffset:])).Unmap()
	if socket[0] == unix.AF_INET {
		local = netip.AddrFrom4([4]byte(socket[replyAddressOffset:]))
	}
	// Assume that an IPv6 wildcard socket also accepts IPv4, as it does unless IPV6_V6ONLY is set.
	return local == to.Addr() || local.IsUnspecified() && (local.Is6() || to.Addr().Is4())
}
