package wireguard

import (
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
)

// pathMTUReader reads the kernel's path MTUs by connecting a UDP socket, which sends nothing. The kernel has no
// notification for a path MTU, so every peer's is polled. The reader keeps one socket per IP family, because opening
// and closing a socket costs more than the lookup. The zero value is ready to use.
type pathMTUReader struct {
	mu      sync.Mutex
	sockets map[int]int // file descriptors, by address family
}

// read returns the kernel's path MTU for endpoint: the route's MTU, or a lower one that any host has reported by ICMP
// in the last ten minutes.
func (r *pathMTUReader) read(endpoint netip.AddrPort) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	ip, port := endpoint.Addr().Unmap(), int(endpoint.Port())
	family, level, option := unix.AF_INET6, unix.IPPROTO_IPV6, unix.IPV6_MTU
	var to unix.Sockaddr = &unix.SockaddrInet6{Addr: ip.As16(), Port: port}
	if ip.Is4() {
		family, level, option = unix.AF_INET, unix.IPPROTO_IP, unix.IP_MTU
		to = &unix.SockaddrInet4{Addr: ip.As4(), Port: port}
	}
	fd, err := r.socket(family)
	if err != nil {
		return 0, fmt.Errorf("find route to %s: %w", endpoint, err)
	}
	defer disconnect(fd)
	if err := unix.Connect(fd, to); err != nil {
		return 0, fmt.Errorf("find route to %s: %w", endpoint, err)
	}
	mtu, err := unix.GetsockoptInt(fd, level, option)
	if err != nil {
		return 0, fmt.Errorf("read path MTU to %s: %w", endpoint, err)
	}
	return mtu, nil
}

func (r *pathMTUReader) socket(family int) (int, error) {
	if fd, ok := r.sockets[family]; ok {
		return fd, nil
	}
	fd, err := unix.Socket(family, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	if r.sockets == nil {
		r.sockets = map[int]int{}
	}
	r.sockets[family] = fd
	return fd, nil
}

// disconnect releases the source IP and port that connecting has chosen. The next lookup would otherwise keep that
// source, and could select another route. Package unix has no Sockaddr for AF_UNSPEC, with which connect(2) does this.
func disconnect(fd int) {
	unspecified := unix.RawSockaddr{Family: unix.AF_UNSPEC}
	_, _, _ = unix.Syscall(unix.SYS_CONNECT, uintptr(fd), uintptr(unsafe.Pointer(&unspecified)), unsafe.Sizeof(unspecified)) // cannot fail for UDP
}

func (r *pathMTUReader) close() (err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, fd := range r.sockets {
		err = errors.Join(err, unix.Close(fd))
	}
	clear(r.sockets)
	return err
}
