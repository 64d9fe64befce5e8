package veth

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/containernetworking/plugins/pkg/ns"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/linux/sockdiag"
)

// IsListening reports whether a TCP or UDP socket in the attachment's sandbox is listening on the given address and
// port. If a.Netns is empty, it checks the host network namespace. It queries sock_diag for that port only.
func (l *Links) IsListening(a cni.Attachment, protocol uint8, to netip.AddrPort) (bool, error) {
	sockets, err := listListeners(a, protocol, to.Port())
	if err != nil {
		return false, err
	}
	var inconclusiveErr error
	for _, s := range sockets {
		switch {
		case !listensOn(s, to):
		case a.Netns == "" && s.Interface != 0:
			inconclusiveErr = errBoundToInterface
		default:
			return true, nil
		}
	}
	return false, inconclusiveErr
}

// ListenAddresses returns the sorted, distinct local addresses of the sockets that listen on a port. It looks in the
// same network namespace as IsListening.
func (l *Links) ListenAddresses(a cni.Attachment, protocol uint8, port uint16) ([]netip.Addr, error) {
	sockets, err := listListeners(a, protocol, port)
	var all []netip.Addr
	for _, s := range sockets {
		all = append(all, s.Local.Addr())
	}
	slices.SortFunc(all, netip.Addr.Compare)
	return slices.Compact(all), err
}

func listListeners(a cni.Attachment, protocol uint8, port uint16) (all []sockdiag.Socket, err error) {
	if port == 0 { // a query for port 0 would select every port
		return nil, nil
	}
	path := cmp.Or(a.Netns, "/proc/thread-self/ns/net")
	sandbox, err := openSandbox(path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = sandbox.Close() }()
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		err := sandbox.Do(func(ns.NetNS) error {
			sockets, err := sockdiag.List(sockdiag.Query{Family: family, Protocol: protocol, States: sockdiag.Listening(protocol), LocalPort: port})
			all = append(all, sockets...)
			return err
		})
		if err != nil {
			return nil, fmt.Errorf("list sockets in %s: %w", path, err)
		}
	}
	return all, nil
}

// errBoundToInterface means that it is unknown whether the socket would receive the packet. That depends on the
// packet's ingress interface, which differs if traffic between nodes is encrypted.
var errBoundToInterface = errors.New("the only listening socket may be bound to one of the node's interfaces")

// listensOn reports whether a socket is bound to the port of to, and to its IP or the wildcard address.
func listensOn(s sockdiag.Socket, to netip.AddrPort) bool {
	if s.Local.Port() != to.Port() {
		return false
	}
	local := s.Local.Addr()
	// Without sock_diag, IPv6Only is false. That is right for most servers, because it is the default of Linux.
	isDualStack := local.Is6() && !s.IPv6Only
	return local == to.Addr() || local.IsUnspecified() && (isDualStack || local.Is4() == to.Addr().Is4())
}
