//go:build kernel

package agent

import (
	"encoding/binary"
	"fmt"
	"io"
	"net/netip"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy/ruleset"
)

// runMeshOverVPN joins the nodes with a VPN on a UDP port of their first IPs, and moves the tunnel's endpoints onto it.
func (l nodeLab) runMeshOverVPN(port uint16) {
	l.Helper()
	const maxPacket = 1200 // ends a routing loop, in which a packet grows with each round
	onVPN := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 8, 0, byte(i + 1)}) }
	for i, n := range l.nodes {
		tun := &netlink.Tuntap{LinkAttrs: netlink.NewLinkAttrs(), Mode: netlink.TUNTAP_MODE_TUN, Flags: netlink.TUNTAP_NO_PI, Queues: 1, NonPersist: true}
		tun.Name = "vpn0"
		mustDo(l, "create the device", n.do(func() error { return netlink.LinkAdd(tun) }))
		device, peer := tun.Fds[0], l.nodes[1-i]
		l.Cleanup(func() { device.Close() })
		l.runIP(n.testNetns, fmt.Sprintf("address add %s/24 dev vpn0", onVPN(i)), "link set vpn0 up")
		socket := l.listenUDP(n.testNetns, netip.AddrPortFrom(n.apiNode.InterfaceIPs[0], port))
		to := netip.AddrPortFrom(peer.apiNode.InterfaceIPs[0], port)
		go func() {
			packet := make([]byte, 2048)
			for size, err := device.Read(packet); err == nil; size, err = device.Read(packet) {
				if size <= maxPacket {
					_, _ = socket.WriteToUDPAddrPort(packet[:size], to)
				}
			}
		}()
		go func() {
			packet := make([]byte, 2048)
			for size, err := socket.Read(packet); err == nil; size, err = socket.Read(packet) {
				_, _ = device.Write(packet[:size])
			}
		}()
	}
	for i, n := range l.nodes {
		var path overlay.Path
		for lane := range path.Endpoints {
			path.Endpoints[lane] = netip.AddrPortFrom(onVPN(1-i), 51820+uint16(lane))
		}
		l.addForeignRules(n, "filter hook input priority 0", `iifname eth0 udp dport { 51820, 51821 } drop`)
		l.applyMesh(n, l.localSettings(n), map[string]overlay.Path{l.nodes[1-i].apiNode.Name: path})
	}
}

func TestDatagramToPortOfVPNKeepsTunnelUp(t *testing.T) {
	const vpnPort = 1194
	for _, mode := range []string{"tracked", "untracked"} {
		t.Run(mode, func(t *testing.T) {
			l := newNodeLab(t).withDefaults()
			if mode == "untracked" {
				l.untrackServer(fmt.Sprint(vpnPort))
			}
			l.runMeshOverVPN(vpnPort)
			l.serveInServerPod()
			betweenPods := l.dialEcho(l.client.pod, 0, l.server.attachment.Addresses[0])
			l.requireEcho(betweenPods, "control")
			_, _ = io.WriteString(l.dial(l.client.pod, "udp", 0, netip.AddrPortFrom(l.server.apiNode.InterfaceIPs[0], vpnPort)), "one datagram")
			time.Sleep(500 * time.Millisecond)
			l.requireEcho(betweenPods, "after the datagram")
		})
	}
}

func TestRepliesOfHalfTrackedServerUseTunnelOnBusyNode(t *testing.T) {
	l := newNodeLab(t).withDefaults()
	l.addForeignRules(l.server, "filter hook prerouting priority -300", fmt.Sprint("udp dport ", echoPort, " notrack"))
	l.requireUnreadable("control", func() { l.requireEcho(l.dialEcho(l.client.pod, 0, l.server.apiNode.InterfaceIPs[0]), plaintextMarker) })
	// 270 tracked requests per second leave as many elements in five minutes.
	l.addForeignRules(l.server, "filter hook input priority 0", "udp dport 11000-50999 drop")
	pacer := l.dialEcho(l.client.pod, 0, l.server.apiNode.InterfaceIPs[1])
	for range 2 {
		socket := l.listenUDP(l.client.pod, netip.AddrPortFrom(l.client.attachment.Addresses[0], 0))
		for port := uint16(11000); port < 51000; port++ {
			_, _ = socket.WriteToUDPAddrPort([]byte("request"), netip.AddrPortFrom(l.server.apiNode.InterfaceIPs[0], port))
			if port%200 == 0 {
				l.requireEcho(pacer, "pace")
			}
		}
	}
	l.requireUnreadable("the reply", func() { l.requireEcho(l.dialEcho(l.client.pod, 0, l.server.apiNode.InterfaceIPs[0]), plaintextMarker) })
	l.requireUnreadable("the reply to a privileged port", func() {
		l.requireEcho(l.dialEcho(l.client.pod, 123, l.server.apiNode.InterfaceIPs[0]), plaintextMarker)
	})
}

func TestReplyOfUntrackedServerRenewsItsRequest(t *testing.T) {
	l := newNodeLab(t).withDefaults()
	l.untrackServer("9000")
	l.awaitTunnel()
	at := netip.AddrPortFrom(l.server.apiNode.InterfaceIPs[0], 9000)
	server := l.listenUDP(l.server.testNetns, at)
	_ = server.SetReadDeadline(time.Now().Add(tunnelTimeout))
	subscribe := func() netip.AddrPort {
		_, _ = io.WriteString(l.dial(l.client.pod, "udp", 0, at), "subscribe")
		_, from, err := server.ReadFromUDPAddrPort(make([]byte, 100))
		mustDo(t, "receive", err)
		time.Sleep(time.Second)
		return from
	}
	earlier, later := subscribe(), subscribe()
	_, err := server.WriteToUDPAddrPort([]byte("reply"), earlier)
	mustDo(t, "reply", err)
	requests, err := l.server.table.SetWriter().RemainingTimeouts(ruleset.SetRequests4)
	mustDo(t, "read the requests", err)
	byClientPort := map[uint16]time.Duration{}
	for element, remaining := range requests {
		byClientPort[binary.BigEndian.Uint16([]byte(element.Key.Low[len(element.Key.Low)-4:]))] = remaining // padded to four bytes
	}
	if answered, other := byClientPort[earlier.Port()], byClientPort[later.Port()]; other == 0 || answered <= other {
		t.Errorf("got %s for the answered request and %s for a later one, want more for the answered one", answered, other)
	}
}
