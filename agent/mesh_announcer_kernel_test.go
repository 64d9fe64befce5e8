//go:build kernel

package agent

import (
	"errors"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/identity/announce"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy/compile"
)

// TestPodIPAnnouncementsAreAcceptedOnlyFromTunnel checks that a node with Kith's nftables rules receives its peer's pod
// IP announcements through the tunnel, and ignores a local process that spoofs the peer's address.
func TestPodIPAnnouncementsAreAcceptedOnlyFromTunnel(t *testing.T) {
	const port = 7948
	l := newTunnelLab(t, wireGuardMode(t))
	mustDo(t, "load guard", l.nodes[0].loadRuleset(t.Context(), l.rulesetWithoutPolicies(l.compilerNetwork())))
	received := make(chan identity.Announcement, 100)
	var announcers [2]*announce.Announcer
	for i, n := range l.nodes {
		other := l.nodes[1-i].apiNode
		a := announce.New(port, compile.Devices[:], func(h identity.Announcement) {
			if i == 0 {
				received <- h
			}
		})
		mustDo(t, "follow", n.do(func() error {
			return a.SetNodes(overlay.MeshAddresses(n.apiNode.PodCIDRs), []announce.Node{
				{Name: other.Name, MeshIPs: overlay.MeshAddresses(other.PodCIDRs), PodCIDRs: other.PodCIDRs},
			})
		}))
		go func() { _ = a.Run(t.Context()) }()
		announcers[i] = a
	}
	n := l.nodes[1]
	pin := identity.PodRef{Pod: identity.PodKey{Namespace: tunnelPodNamespace, Name: n.apiNode.Name}, UID: n.apiNode.Name}
	start := time.Now()
	mustDo(t, "announce", announcers[1].Announce(pin, n.attachment.Addresses))
	var packet identity.Announcement
	select {
	case packet = <-received:
		t.Logf("received the announcement after %s", time.Since(start))
	case <-time.After(tunnelTimeout):
		t.Fatal("no announcement was received")
	}
	if packet.PodRef != pin || packet.Node != n.apiNode.Name || !slices.Equal(packet.Addresses, n.attachment.Addresses) {
		t.Errorf("got announcement %+v, want the second node's pod", packet)
	}
	l.sendSpoofedAnnouncement(port)
	for end := time.After(2 * time.Second); ; {
		select {
		case h := <-received:
			if h.Sequence == forgedSequence {
				t.Fatalf("accepted a hint that a local process spoofed: %+v", h)
			}
		case <-end:
			return
		}
	}
}

// forgedSequence is the sequence number by which the test recognizes the spoofed announcement.
const forgedSequence = 1<<64 - 1

func (t *tunnelLab) sendSpoofedAnnouncement(port int) {
	t.Helper()
	from := net.UDPAddrFromAddrPort(netip.AddrPortFrom(overlay.MeshAddress(t.nodes[1].apiNode.PodCIDRs[0]), uint16(port)))
	to := net.UDPAddrFromAddrPort(netip.AddrPortFrom(overlay.MeshAddress(t.nodes[0].apiNode.PodCIDRs[0]), uint16(port)))
	forged := []byte("khnt\x01\x01\xff\xff\xff\xff\xff\xff\xff\xff\x00\x00\x00\x04")
	forged = append(forged, t.nodes[1].attachment.Addresses[0].AsSlice()...)
	mustDo(t.TB, "send as another node", t.nodes[0].do(func() error {
		lc := net.ListenConfig{Control: func(_, _ string, raw syscall.RawConn) error {
			var failed error
			err := raw.Control(func(fd uintptr) { failed = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_TRANSPARENT, 1) })
			return errors.Join(err, failed)
		}}
		lo, err := netlink.LinkByName("lo")
		if err != nil {
			return err
		}
		if err := netlink.LinkSetUp(lo); err != nil {
			return err
		}
		conn, err := lc.ListenPacket(t.Context(), "udp", from.String())
		if err != nil {
			return err
		}
		defer conn.Close()
		_, err = conn.WriteTo(forged, to)
		return err
	}))
}
