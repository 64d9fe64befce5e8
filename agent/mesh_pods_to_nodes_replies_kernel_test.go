//go:build kernel

package agent

import (
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/kithnet/kith/overlay"
)

// tryEcho sends plaintextMarker on a new connection, and waits for an answer.
func (l nodeLab) tryEcho(from *testNetns, network string, port int, to netip.AddrPort) error {
	dialer := net.Dialer{Timeout: tunnelTimeout, LocalAddr: &net.TCPAddr{Port: port}}
	if network == "udp" {
		dialer.LocalAddr = &net.UDPAddr{Port: port}
	}
	return from.do(func() error {
		conn, err := dialer.Dial(network, to.String())
		if err != nil {
			return err
		}
		defer conn.Close()
		_, _ = io.WriteString(conn, plaintextMarker)
		_ = conn.SetReadDeadline(time.Now().Add(tunnelTimeout))
		_, err = conn.Read(make([]byte, 200))
		return err
	})
}

func (l nodeLab) awaitTunnel() {
	l.connectAndEcho(l.client.pod, l.server.apiNode.InterfaceIPs[:1], "hello")
}

func TestWildcardUDPServerAnswersPodOnSecondNodeIP(t *testing.T) {
	l := newNodeLab(t)
	l.link("eth1", l.server.testNetns, "192.0.2.1/24", l.client.testNetns, "192.0.2.2/24")
	l.addNodeIP(l.server, netip.MustParseAddr("192.0.2.1"))
	l.addNodeIP(l.client, netip.MustParseAddr("192.0.2.2"))
	l.startEchoServer(l.server.testNetns, netip.MustParseAddrPort("0.0.0.0:9000"))
	to := netip.MustParseAddrPort("192.0.2.1:9000")
	mustDo(t, "control", l.withoutPodsToNodes().tryEcho(l.client.pod, "udp", 0, to))
	l.withDefaults().awaitTunnel()
	l.requireUnreadable("the reply", func() {
		if err := l.tryEcho(l.client.pod, "udp", 0, to); err != nil {
			t.Errorf("no answer: %v", err)
		}
	})
}

func TestRepliesOfHalfTrackedServerUseTunnel(t *testing.T) {
	for hook, port := range map[string]string{"prerouting": "dport", "output": "sport"} {
		t.Run(hook, func(t *testing.T) {
			l := newNodeLab(t).withDefaults()
			l.addForeignRules(l.server, "filter hook "+hook+" priority -300", fmt.Sprint("udp ", port, " ", echoPort, " notrack"))
			l.requirePodReachesServerEncrypted()
		})
	}
}

func (l nodeLab) untrackServer(ports string) {
	l.addForeignRules(l.server, "filter hook prerouting priority -300", "meta l4proto { tcp, udp } th dport "+ports+" notrack")
	l.addForeignRules(l.server, "filter hook output priority -300", "meta l4proto { tcp, udp } th sport "+ports+" notrack")
}

func TestNodeReachesUntrackedExemptPortWithoutTunnel(t *testing.T) {
	l := newNodeLab(t).withDefaults()
	l.serveExemptPort()
	l.untrackServer(fmt.Sprintf("{ %d, %d }", echoPort, exemptPort))
	addr := l.server.apiNode.InterfaceIPs[0]
	used := l.requireEcho(l.dial(l.client.pod, "tcp", 0, netip.AddrPortFrom(addr, echoPort)), "who").Port()
	l.addForeignRules(l.client, "filter hook input priority 0", "udp dport { 51820, 51821 } drop")
	mustDo(t, "control", l.tryEcho(l.client.testNetns, "tcp", int(used)+1, netip.AddrPortFrom(addr, exemptPort)))
	mustDo(t, "connect from a port that a pod has used", l.tryEcho(l.client.testNetns, "tcp", int(used), netip.AddrPortFrom(addr, exemptPort)))
}

func TestLateUDPAnswerToPodIsUnreadable(t *testing.T) {
	l := newNodeLab(t).withDefaults()
	l.awaitTunnel()
	mustDo(t, "shorten the timeout of 30 seconds", l.server.do(func() error {
		return os.WriteFile("/proc/sys/net/netfilter/nf_conntrack_udp_timeout", []byte("1"), 0)
	}))
	at := netip.AddrPortFrom(l.server.apiNode.InterfaceIPs[0], 9000)
	server, client := l.listenUDP(l.server.testNetns, at), l.dial(l.client.pod, "udp", 0, at)
	_, _ = io.WriteString(client, "request")
	_ = server.SetReadDeadline(time.Now().Add(tunnelTimeout))
	_, from, err := server.ReadFrom(make([]byte, 100))
	mustDo(t, "receive", err)
	time.Sleep(2 * time.Second)
	l.requireUnreadable("the answer", func() {
		_, _ = server.WriteTo([]byte(plaintextMarker), from)
		l.readUntil(client, plaintextMarker)
	})
}

// The client's upgraded agent tunnels before the server has seen its annotation, and no third node advertises yet.
func TestNodeDropsPodConnectionsUntilItCanReplyThroughTunnel(t *testing.T) {
	l := newNodeLab(t).withoutPodsToNodes()
	l.server.apiNode.NodeTraffic = overlay.FromPods
	l.enableEncryption(l.server)
	l.client.apiNode.NodeTraffic = overlay.FromPods
	l.enableEncryption(l.client)
	l.requireUnreadable("during the rollout", func() {
		conn := l.dial(l.client.pod, "udp", 0, netip.AddrPortFrom(l.server.apiNode.InterfaceIPs[0], echoPort))
		l.waitUntil("the server drops the request", func() bool {
			_, _ = io.WriteString(conn, plaintextMarker)
			return l.countedPackets(l.server, func(chain string) bool { return chain == "from_mesh" }) > 0
		})
		l.withDefaults().requireEcho(conn, plaintextMarker)
	})
}

func TestPodsReachNodeIPsOnRenamedTailscaleDevice(t *testing.T) {
	l := newNodeLab(t)
	l.addTailscale("ts0")
	for _, n := range l.nodes {
		n.apiNode.InterfaceIPs = n.apiNode.InterfaceIPs[2:]
	}
	to := netip.AddrPortFrom(l.server.apiNode.InterfaceIPs[0], echoPort)
	mustDo(t, "control", l.withoutPodsToNodes().tryEcho(l.client.pod, "tcp", 0, to))
	l.withDetectedVPNs()
	l.serveInServerPod()
	l.connectAndEcho(l.client.pod, l.server.attachment.Addresses, "hello")
	mustDo(t, "connect", l.tryEcho(l.client.pod, "tcp", 0, to))
}
