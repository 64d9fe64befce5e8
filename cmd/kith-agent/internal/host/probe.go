package host

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/cni"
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

// listenOnPorts tries to bind Kith's ports. listening returns the WireGuard and gossip ports, which stay bound until
// ctx is canceled so that other nodes can probe them. busy returns the ports that are already in use.
func listenOnPorts(ctx context.Context, ports cni.ReservedPorts) (listening, busy []nodetask.Port) {
	for _, p := range ports {
		port := nodetask.Port{Protocol: p.Protocol, Number: p.Port, Setting: p.Setting}
		socket, err := startResponder(port)
		switch {
		case err != nil:
			busy = append(busy, port)
		case p.Setting == "wireguard.port" || p.Setting == "gossip.port":
			listening = append(listening, port)
			context.AfterFunc(ctx, func() { _ = socket.Close() })
		default:
			_ = socket.Close()
		}
	}
	return listening, busy
}

func startResponder(p nodetask.Port) (io.Closer, error) {
	address := ":" + strconv.Itoa(int(p.Number))
	if p.Protocol == "tcp" {
		return net.Listen("tcp", address) // the kernel completes handshakes without an accept
	}
	conn, err := net.ListenPacket("udp", address)
	if err != nil {
		return nil, err
	}
	go func() {
		for buffer := make([]byte, 64); ; {
			n, from, err := conn.ReadFrom(buffer)
			if err != nil {
				return
			}
			if bytes.HasPrefix(buffer[:n], []byte(probeRequest)) {
				_, _ = conn.WriteTo([]byte(probeReply), from) // ignore errors, because the prober retries
			}
		}
	}()
	return conn, nil
}

func probePeers(ctx context.Context, in io.Reader, out *json.Encoder) error {
	var peers []nodetask.Peer
	if err := json.NewDecoder(in).Decode(&peers); err != nil {
		return fmt.Errorf("read the peers: %w", err)
	}
	paths := make([]nodetask.Path, len(peers))
	var group sync.WaitGroup
	for i, peer := range peers {
		group.Go(func() { paths[i] = probePeer(ctx, peer) })
	}
	group.Wait()
	return out.Encode(paths)
}

func probePeer(ctx context.Context, peer nodetask.Peer) nodetask.Path {
	open := make([]bool, len(peer.Ports))
	var group sync.WaitGroup
	for i, port := range peer.Ports {
		group.Go(func() { open[i] = portResponds(ctx, peer.Address, port, 0) })
	}
	group.Wait()
	path := nodetask.Path{Node: peer.Node}
	var udp []nodetask.Port
	for i, port := range peer.Ports {
		if !open[i] {
			path.Blocked = append(path.Blocked, port)
		} else if port.Protocol == "udp" {
			udp = append(udp, port)
		}
	}
	if len(udp) > 0 && !portResponds(ctx, peer.Address, udp[0], peer.MTU) {
		path.LostMTU = peer.MTU
	}
	return path
}

// portResponds reports whether a port responds within probeTimeout. A UDP request is padded to an IP packet of the
// given size, and is not fragmented.
func portResponds(ctx context.Context, addr netip.Addr, port nodetask.Port, size int) bool {
	headers, level, option := 28, unix.IPPROTO_IP, unix.IP_MTU_DISCOVER
	if addr.Is6() {
		headers, level, option = 48, unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER
	}
	request := slices.Concat([]byte(probeRequest), make([]byte, max(0, size-headers-len(probeRequest))))
	dialer := net.Dialer{Timeout: probeTimeout, Control: func(_, _ string, c syscall.RawConn) error {
		return c.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), level, option, unix.IP_PMTUDISC_PROBE) })
	}}
	conn, err := dialer.DialContext(ctx, port.Protocol, netip.AddrPortFrom(addr, port.Number).String())
	if err != nil {
		return false
	}
	defer func() { _ = conn.Close() }()
	if port.Protocol == "tcp" {
		return true
	}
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
