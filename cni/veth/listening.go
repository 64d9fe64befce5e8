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

// What the kernel's header of sock_diag has: a request and an answer begin with the family, and name a socket behind eight or
// four bytes by its own port, the other one, and its own address.
const (
	sizeOfRequest   = 56
	requestStates   = 4
	requestPort     = 8
	answerPort      = 4
	answerAddress   = 8
	answerInterface = 40      // idiag_if: the interface to which the socket is bound, or 0
	stateListen     = 1 << 10 // of TCP
	stateNoPeer     = 1 << 7  // of UDP
	sockDiagRequest = 20      // SOCK_DIAG_BY_FAMILY
)

// Listening reports whether a socket in an attachment's sandbox waits for what is sent to an address and port: for TCP or UDP. An
// attachment without a sandbox stands for the node's own network. The kernel is asked for the sockets of this port alone.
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
	var unknown error
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		answers, err := conn.Execute(netlink.Message{
			Header: netlink.Header{Type: sockDiagRequest, Flags: netlink.Request | netlink.Dump}, Data: requestSockets(family, protocol, to.Port()),
		})
		if err != nil {
			return false, fmt.Errorf("list sockets in %s: %w", a.Netns, err)
		}
		for _, answer := range answers {
			switch {
			case !takes(answer.Data, to):
			case onNode && boundToInterface(answer.Data):
				unknown = errBoundToInterface
			default:
				return true, nil
			}
		}
	}
	return false, unknown
}

// errBoundToInterface means that the result depends on the interface on which the packet arrives, which node encryption changes.
var errBoundToInterface = errors.New("the only listening socket is bound to one of the node's interfaces")

func boundToInterface(socket []byte) bool {
	return len(socket) >= answerInterface+4 && binary.NativeEndian.Uint32(socket[answerInterface:]) != 0
}

func requestSockets(family, protocol uint8, port uint16) []byte {
	b := make([]byte, sizeOfRequest)
	b[0], b[1] = family, protocol
	states := uint32(stateListen)
	if protocol == unix.IPPROTO_UDP {
		states = stateNoPeer
	}
	binary.NativeEndian.PutUint32(b[requestStates:], states)
	binary.BigEndian.PutUint16(b[requestPort:], port)
	return b
}

// takes tells whether a socket is bound to an address and port, or to all addresses.
func takes(socket []byte, to netip.AddrPort) bool {
	if len(socket) < answerAddress+16 || binary.BigEndian.Uint16(socket[answerPort:]) != to.Port() {
		return false
	}
	own := netip.AddrFrom16([16]byte(socket[answerAddress:])).Unmap()
	if socket[0] == unix.AF_INET {
		own = netip.AddrFrom4([4]byte(socket[answerAddress:]))
	}
	// One of IPv6 that is bound to none takes IPv4, too, as good as always.
	return own == to.Addr() || own.IsUnspecified() && (own.Is6() || to.Addr().Is4())
}
