//go:build kernel

package wireguard_test

import (
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

// TestSpoofedPodSourceIsDropped checks, on each WireGuard device, that the receiver drops a tunneled packet whose
// source IP belongs to a third node's pod, because that IP is not among the sender's allowed IPs.
func TestSpoofedPodSourceIsDropped(t *testing.T) {
	l := newThreeNodeMesh(t, overlay.IPv4, 1500)
	a, b, c := l.nodes[0], l.nodes[1], l.nodes[2]
	for lane := range claim.Lanes {
		a.paths[c.object.Name], c.paths[a.object.Name] = overlay.Path{Lane: lane}, overlay.Path{Lane: lane}
		l.reconcile()
		for i, cidr := range a.object.PodCIDRs {
			own, another := podAddr(c.object.PodCIDRs[i]), podAddr(b.object.PodCIDRs[i])
			mustReach(t, c, podAddr(cidr))
			c.do(func() { addAddr(t, "lo", netip.PrefixFrom(another, another.BitLen())) })
			if !c.canDeliver(a, podAddr(cidr), own, testTimeout) {
				t.Errorf("lane %d: a packet from %s with its own pod's IP %s was dropped", lane, c.object.Name, own)
			}
			if c.canDeliver(a, podAddr(cidr), another, time.Second) {
				t.Errorf("lane %d: a packet from %s with the spoofed pod IP %s was delivered", lane, c.object.Name, another)
			}
			c.do(func() { removeAddr(t, "lo", another) })
		}
	}
}

// canDeliver reports whether a UDP packet from n, with source IP src, arrives at IP dst on the receiver node within
// limit.
func (n *testNode) canDeliver(receiver *testNode, dst, src netip.Addr, limit time.Duration) bool {
	n.network.tb.Helper()
	var listener, sender *net.UDPConn
	var err error
	receiver.do(func() { listener, err = net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(dst, 0))) })
	if err != nil {
		n.network.tb.Fatal(err)
	}
	defer listener.Close()
	n.do(func() {
		sender, err = net.DialUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(src, 0)), listener.LocalAddr().(*net.UDPAddr))
	})
	if err != nil {
		n.network.tb.Fatal(err)
	}
	defer sender.Close()
	for end := time.Now().Add(limit); time.Now().Before(end); {
		if _, err := sender.Write([]byte("kith")); err != nil {
			n.network.tb.Fatal(err)
		}
		_ = listener.SetReadDeadline(time.Now().Add(100 * time.Millisecond))
		if _, err := listener.Read(make([]byte, 16)); err == nil {
			return true
		}
	}
	return false
}

// TestMismatchedPresharedKeysBlockTraffic checks that no packet passes if one node has a preshared key and its peer has
// a different one or none.
func TestMismatchedPresharedKeysBlockTraffic(t *testing.T) {
	l := newTestNetwork(t, 1500)
	a, b := l.addNode(overlay.IPv4), l.addNode(overlay.IPv4)
	b.startEchoServers()
	for _, n := range l.nodes {
		n.awaitDevices()
	}
	pod := podAddr(b.object.PodCIDRs[0])
	agree := func(n, with *testNode, secret byte) {
		n.paths[with.object.Name] = overlay.Path{PresharedKeys: [claim.Lanes]overlay.PresharedKey{{secret}, {secret}}}
		n.apply(n.plan())
	}
	for _, secrets := range [][2]byte{{1, 0}, {1, 2}, {0, 2}} {
		agree(a, b, secrets[0])
		agree(b, a, secrets[1])
		if a.reaches(pod, 2*time.Second) {
			t.Errorf("packets pass between preshared keys %d", secrets)
		}
	}
	agree(a, b, 2)
	mustReach(t, a, pod)
}
