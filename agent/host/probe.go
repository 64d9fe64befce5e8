package host

import (
	"context"
	"net"
	"net/netip"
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
	open := make([]bool, len(peer.Ports))
	var group sync.WaitGroup
	for i, port := range peer.Ports {
		group.Go(func() { open[i] = portResponds(ctx, peer, port, 0) })
	}
	group.Wait()
	path := nodetask.Path{Node: peer.Node}
	var udp []nodetask.Port
	for i, port := range peer.Ports {
		if !open[i] {
			path.BlockedPorts = append(path.BlockedPorts, port)
		} else if port.Protocol == "udp" {
			udp = append(udp, port)
		}
	}
	if len(udp) > 0 && peer.MTU > 0 && !portResponds(ctx, peer, udp[0], peer.MTU) {
		path.LostMTU = peer.MTU
	}
	return path
}

// portResponds reports whether a port responds within probeTimeout. A UDP request is padded to an IP packet of the
// given size, and is not fragmented.
func portResponds(ctx context.Context, peer nodetask.Peer, port nodetask.Port, size int) bool {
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
		return acceptsConnections(ctx, dialer, address)
	}
	dialer.LocalAddr = &net.UDPAddr{IP: peer.Source.AsSlice()}
	conn, err := dialer.DialContext(ctx, "udp", address)
	if err != nil {
		return false
	}
	defer func() { _ = conn.Close() }()
	// All attempts share the socket, so that a late reply from a busy node counts.
	reply := make([]byte, 64)
	for range probeTimeout / probeInterval {
		next := time.Now().Add(probeInterval)
		_ = conn.SetDeadline(next)
		_, _ = conn.Write(request) // a local firewall can fail the write; treat that like a missing reply
		if n, err := conn.Read(reply); err == nil && string(reply[:n]) == probeReply {
			return true
		}
		time.Sleep(time.Until(next))
	}
	return false
}

// acceptsConnections retries a refused connection, because the peer's responder may still be starting.
func acceptsConnections(ctx context.Context, dialer net.Dialer, address string) bool {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	for ctx.Err() == nil {
		if conn, err := dialer.DialContext(ctx, "tcp", address); err == nil {
			_ = conn.Close()
			return true
		}
		time.Sleep(probeInterval)
	}
	return false
}
