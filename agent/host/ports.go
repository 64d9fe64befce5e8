package host

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"time"

	"golang.org/x/net/ipv4"
	"golang.org/x/net/ipv6"
	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/wgctrl"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/nodetask"
)

// deviceTimeout limits the query of a WireGuard device, because a stopped wireguard-go process never responds.
const deviceTimeout = 5 * time.Second

// checkPorts tries to bind the wanted ports for a moment. free returns the WireGuard and gossip ports that other nodes
// can probe, and busy the ports that another process uses. installed are the ports of the installed configuration.
func (t *taskRunner) checkPorts(wanted, installed cni.ReservedPorts) (free, busy []nodetask.Port) {
	devicePorts := kithDevicePorts()
	for _, p := range wanted {
		ofAgent := t.HasAgent && slices.ContainsFunc(installed, func(i cni.ReservedPort) bool { return i.Protocol == p.Protocol && i.Port == p.Port })
		// Skip the ports of an agent that is not ready, because it may be about to bind them. The ports of a ready
		// agent are tried, because they are free if the agent still runs with an earlier configuration.
		if ofAgent && !t.AgentReady || p.Protocol == "udp" && slices.Contains(devicePorts, p.Port) {
			continue
		}
		port := nodetask.Port{Protocol: p.Protocol, Number: p.Port, Setting: p.ConfigKey}
		socket, err := startResponder(port)
		if err != nil {
			if !errors.Is(err, unix.EADDRINUSE) {
				port.Error = err.Error()
			}
			if !ofAgent {
				busy = append(busy, port)
			}
			continue
		}
		_ = socket.Close()
		if p.ConfigKey == "wireguard.port" || p.ConfigKey == "gossip.port" {
			free = append(free, port)
		}
	}
	return free, busy
}

// kithDevicePorts returns the listen ports of Kith's WireGuard devices. A kernel device keeps its port bound while no
// agent runs.
func kithDevicePorts() []uint16 {
	result := make(chan []uint16, 1)
	go func() {
		var ports []uint16
		defer func() { result <- ports }()
		for _, name := range []string{"kith0", "kith1"} {
			if _, err := net.InterfaceByName(name); err != nil {
				continue
			}
			client, err := wgctrl.New()
			if err != nil {
				return
			}
			if device, err := client.Device(name); err == nil {
				ports = append(ports, uint16(device.ListenPort))
			}
			_ = client.Close()
		}
	}()
	select {
	case ports := <-result:
		return ports
	case <-time.After(deviceTimeout):
		return nil
	}
}

// respond responds to probes on the given ports until ctx is canceled.
func respond(ctx context.Context, ports []nodetask.Port) error {
	for _, p := range ports {
		socket, err := startResponder(p)
		if err != nil {
			return err
		}
		defer func() { _ = socket.Close() }()
	}
	<-ctx.Done()
	return nil
}

// startResponder responds to probes on a port until the result is closed. It listens on all addresses, as WireGuard
// does, because a hub's public address may be forwarded to any local address.
func startResponder(p nodetask.Port) (io.Closer, error) {
	if p.Protocol == "tcp" {
		return net.Listen("tcp", ":"+strconv.Itoa(int(p.Number))) // the kernel completes handshakes without an accept
	}
	conn, err := net.ListenUDP("udp", &net.UDPAddr{Port: int(p.Number)})
	if err != nil {
		return nil, err
	}
	// Ignore an error from the IPv6 option, which fails on a node without IPv6.
	_ = ipv6.NewPacketConn(conn).SetControlMessage(ipv6.FlagDst, true)
	if err := ipv4.NewPacketConn(conn).SetControlMessage(ipv4.FlagDst, true); err != nil {
		_ = conn.Close()
		return nil, fmt.Errorf("enable IP_PKTINFO: %w", err)
	}
	go func() {
		for request, control := make([]byte, 64), make([]byte, 128); ; {
			n, controlBytes, _, from, err := conn.ReadMsgUDP(request, control)
			if err != nil {
				return
			}
			if bytes.HasPrefix(request[:n], []byte(probeRequest)) {
				// Ignore errors, because the prober retries.
				_, _, _ = conn.WriteMsgUDP([]byte(probeReply), replySource(control[:controlBytes]), from)
			}
		}
	}()
	return conn, nil
}

// replySource returns the control message that sends a reply from the destination address of a request. The kernel
// would otherwise use the interface's primary address, and the prober or a stateful firewall would discard the reply.
func replySource(request []byte) []byte {
	if m := new(ipv4.ControlMessage); m.Parse(request) == nil && m.Dst != nil {
		return (&ipv4.ControlMessage{Src: m.Dst}).Marshal()
	}
	if m := new(ipv6.ControlMessage); m.Parse(request) == nil && m.Dst != nil {
		return (&ipv6.ControlMessage{Src: m.Dst}).Marshal()
	}
	return nil
}
