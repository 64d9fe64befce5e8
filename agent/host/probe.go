package host

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/nodetask"
)

const (
	// probeRequest and probeReply are the payloads of a UDP port probe. The reply is shorter than the request and
	// differs from it, so that a responder can neither amplify traffic nor loop with another responder.
	probeRequest = "kith-preflight?"
	probeReply   = "kith!"
	// probeTimeout is how long to wait for a port to respond, and probeInterval is the time between attempts.
	probeTimeout  = 8 * time.Second
	probeInterval = 500 * time.Millisecond
)

func probePeers(ctx context.Context, peers []nodetask.Peer) []nodetask.Path {
	paths := make([]nodetask.Path, len(peers))
	var group sync.WaitGroup
	for i, peer := range peers {
		group.Go(func() { paths[i] = probePeer(ctx, peer) })
	}
	group.Wait()
	return paths
}

// isRoutedIntoTunnel reports whether node encryption applies to addr. A probe would then bypass the firewalls that the
// port has to pass later, and Kith's table drops a probe that is forced out of the tunnel.
func isRoutedIntoTunnel(addr netip.Addr) bool {
	routes, err := netlink.RouteGet(addr.AsSlice())
	if err != nil || len(routes) == 0 {
		return false
	}
	link, err := net.InterfaceByIndex(routes[0].LinkIndex)
	return err == nil && isKithLink(link.Name)
}

func probePeer(ctx context.Context, peer nodetask.Peer) nodetask.Path {
	if isRoutedIntoTunnel(peer.Address) {
		return nodetask.Path{Node: peer.Node, Tunneled: true}
	}
	errs := make([]error, len(peer.Ports))
	var group sync.WaitGroup
	for i, port := range peer.Ports {
		group.Go(func() { errs[i] = probePort(ctx, peer, port, 0) })
	}
	group.Wait()
	path := nodetask.Path{Node: peer.Node}
	var udp []nodetask.Port
	for i, port := range peer.Ports {
		if errs[i] != nil {
			// The rest of the error has a source port, which would keep the CLI from grouping the nodes.
			if errno, ok := errors.AsType[syscall.Errno](errs[i]); ok {
				port.Error, path.NoRoute = errno.Error(), path.NoRoute || errno == unix.ENETUNREACH
			}
			path.BlockedPorts = append(path.BlockedPorts, port)
		} else if port.Protocol == "udp" {
			udp = append(udp, port)
		}
	}
	if len(udp) > 0 && peer.MTU > 0 && probePort(ctx, peer, udp[0], peer.MTU) != nil {
		path.LostMTU = peer.MTU
	}
	return path
}

// probePort returns an error unless a port responds within probeTimeout. A UDP request is padded to an IP packet of the
// given size, and is not fragmented.
func probePort(ctx context.Context, peer nodetask.Peer, port nodetask.Port, size int) (failure error) {
	headers, level, option := 28, unix.IPPROTO_IP, unix.IP_MTU_DISCOVER
	if peer.Address.Is6() {
		headers, level, option = 48, unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER
	}
	request := slices.Concat([]byte(probeRequest), make([]byte, max(0, size-headers-len(probeRequest))))
	dialer := net.Dialer{Timeout: probeTimeout, Control: func(_, _ string, c syscall.RawConn) error {
		return c.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), level, option, unix.IP_PMTUDISC_PROBE) })
	}}
	address := netip.AddrPortFrom(peer.Address, port.Number).String()
	if port.Protocol == "tcp" {
		dialer.LocalAddr = &net.TCPAddr{IP: peer.Source.AsSlice()}
		return probeTCP(ctx, dialer, address)
	}
	dialer.LocalAddr = &net.UDPAddr{IP: peer.Source.AsSlice()}
	conn, err := dialer.DialContext(ctx, "udp", address)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	// All attempts share the socket, so that a late reply from a busy node counts.
	reply := make([]byte, 64)
	for range probeTimeout / probeInterval {
		next := time.Now().Add(probeInterval)
		_ = conn.SetDeadline(next)
		_, writeErr := conn.Write(request) // a local firewall can fail the write
		n, err := conn.Read(reply)
		if err == nil && string(reply[:n]) == probeReply {
			return nil
		} else if err = cmp.Or(writeErr, err); !os.IsTimeout(err) { // ICMP errors are rate-limited, so keep the last
			failure = err
		}
		time.Sleep(time.Until(next))
	}
	return cmp.Or(failure, os.ErrDeadlineExceeded)
}

// probeTCP retries a refused connection, because the peer's responder may still be starting.
func probeTCP(ctx context.Context, dialer net.Dialer, address string) (failure error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	for ctx.Err() == nil {
		conn, err := dialer.DialContext(ctx, "tcp", address)
		if err == nil {
			_ = conn.Close()
			return nil
		} else if !os.IsTimeout(err) {
			failure = err
		}
		time.Sleep(probeInterval)
	}
	return cmp.Or(failure, ctx.Err())
}
