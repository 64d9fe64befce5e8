package sockdiag

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// The layout of struct inet_diag_sockid, which starts with the local port in both requests and replies.
const idLen, idRemotePortAt, idLocalIPAt, idRemoteIPAt, idCookieAt = 48, 2, 4, 20, 40

// CheckTCP returns an error if the kernel cannot look up TCP sockets. Without tcp_diag, HasTCP and AbortTCP return no
// error, because the kernel answers ENOENT both for a missing module and for a missing socket.
func CheckTCP() error {
	// A dump of no states is empty, so ENOENT can only mean the module.
	_, err := listFromNetlink(Query{Family: unix.AF_INET, Protocol: unix.IPPROTO_TCP})
	return err
}

// HasTCP reports whether a socket has the given TCP connection.
func HasTCP(local, remote netip.AddrPort) (bool, error) {
	request, err := findTCP(local, remote)
	return request != nil, err
}

// AbortTCP ends a TCP connection, and reports whether a socket had it. The socket's owner gets ECONNABORTED.
func AbortTCP(local, remote netip.AddrPort) (bool, error) {
	request, err := findTCP(local, remote)
	if request == nil {
		return false, err
	}
	reply, err := execute(netlink.Header{Type: unix.SOCK_DESTROY, Flags: netlink.Request | netlink.Acknowledge}, request)
	if err != nil {
		return false, fmt.Errorf("abort the socket %s (kernel option CONFIG_INET_DIAG_DESTROY): %w", local, err)
	}
	return reply != nil, nil
}

// findTCP returns the body of a request for the socket of a connection, or nil if there is none. The body has the
// socket's cookie, because the kernel otherwise falls back to the port's listener.
func findTCP(local, remote netip.AddrPort) ([]byte, error) {
	request := make([]byte, requestLen)
	request[0], request[1] = unix.AF_INET, unix.IPPROTO_TCP
	if local.Addr().Is6() {
		request[0] = unix.AF_INET6
	}
	id := request[requestLocalPortAt:]
	binary.BigEndian.PutUint16(id, local.Port())
	binary.BigEndian.PutUint16(id[idRemotePortAt:], remote.Port())
	copy(id[idLocalIPAt:], local.Addr().AsSlice())
	copy(id[idRemoteIPAt:], remote.Addr().AsSlice())
	binary.NativeEndian.PutUint64(id[idCookieAt:], ^uint64(0)) // INET_DIAG_NOCOOKIE
	reply, err := execute(netlink.Header{Type: unix.SOCK_DIAG_BY_FAMILY, Flags: netlink.Request}, request)
	if err != nil {
		return nil, fmt.Errorf("find the socket %s: %w", local, err)
	}
	if s, found := parseSocket(reply); !found || s.State&(listen|SynSent) != 0 || !hasOwner(reply) {
		return nil, nil
	}
	copy(id[idCookieAt:], reply[replyLocalPortAt:][idCookieAt:idLen])
	return request, nil
}

// hasOwner reports whether a socket is still of use to a process. One that waits to be accepted has no inode yet.
func hasOwner(reply []byte) bool {
	const inodeAt = 68
	return 1<<reply[1] == Established || binary.NativeEndian.Uint32(reply[inodeAt:]) != 0
}

// execute sends a request for one socket. It returns no reply if that socket does not exist.
func execute(header netlink.Header, body []byte) ([]byte, error) {
	conn, err := netlink.Dial(unix.NETLINK_SOCK_DIAG, nil)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	replies, err := conn.Execute(netlink.Message{Header: header, Data: body})
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ESTALE) {
		return nil, nil
	}
	if len(replies) == 0 {
		return nil, err
	}
	return replies[0].Data, nil
}
