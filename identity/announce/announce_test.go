package announce

import (
	"context"
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
)

const receiveTimeout = 60 * time.Second

var testPort uint16

func TestMain(m *testing.M) { kithtest.RunWithPort(m, &testPort) }

// testNode returns a Node with one mesh IP, which must be a loopback address, and one pod CIDR.
func testNode(name, mesh, cidr string) Node {
	return Node{Name: name, MeshIPs: []netip.Addr{mustParseAddr(mesh)}, PodCIDRs: []netip.Prefix{netip.MustParsePrefix(cidr)}}
}

func startAnnouncer(t *testing.T, meshIP string, devices []string, nodes ...Node) (*Announcer, <-chan identity.Announcement) {
	t.Helper()
	announcements := make(chan identity.Announcement, 100)
	a := New(testPort, devices, func(h identity.Announcement) { announcements <- h })
	if err := a.SetNodes([]netip.Addr{mustParseAddr(meshIP)}, nodes); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- a.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return a, announcements
}

// awaitAnnouncement returns the next announcement whose sequence number is greater than afterSeq. Earlier
// announcements, such as retransmissions, are skipped.
func awaitAnnouncement(t *testing.T, announcements <-chan identity.Announcement, afterSeq uint64) identity.Announcement {
	t.Helper()
	for end := time.After(receiveTimeout); ; {
		select {
		case h := <-announcements:
			if h.Sequence > afterSeq {
				return h
			}
		case <-end:
			t.Fatal("timed out waiting for a packet")
		}
	}
}

func expectNoAnnouncement(t *testing.T, announcements <-chan identity.Announcement) {
	t.Helper()
	select {
	case h := <-announcements:
		t.Errorf("got hint %+v, want none", h)
	case <-time.After(300 * time.Millisecond):
	}
}

func TestSkippedNodesGetNoAnnouncements(t *testing.T) {
	lo, sender := []string{"lo"}, testNode("a", "127.41.0.1", "10.1.0.0/24")
	a, _ := startAnnouncer(t, "127.41.0.1", lo, testNode("b", "127.41.0.2", "10.2.0.0/24"), testNode("c", "127.41.0.3", "10.3.0.0/24"))
	// no data race: Run reads NodesToSkip only after Announce is called
	a.NodesToSkip = func() map[string]bool { return map[string]bool{"b": true} }
	_, b := startAnnouncer(t, "127.41.0.2", lo, sender)
	_, c := startAnnouncer(t, "127.41.0.3", lo, sender)
	if err := a.Announce(sampleAnnouncement().PodRef, []netip.Addr{mustParseAddr("10.1.0.5")}); err != nil {
		t.Fatal(err)
	}
	awaitAnnouncement(t, c, 0)
	expectNoAnnouncement(t, b)
}

func TestPeersReceiveAnnouncementAndWithdrawal(t *testing.T) {
	lo := []string{"lo"}
	a, _ := startAnnouncer(t, "127.40.0.1", lo, testNode("b", "127.40.0.2", "10.2.0.0/24"), testNode("c", "127.40.0.3", "10.3.0.0/24"))
	_, b := startAnnouncer(t, "127.40.0.2", lo, testNode("a", "127.40.0.1", "10.1.0.0/24"))
	_, c := startAnnouncer(t, "127.40.0.3", lo, testNode("a", "127.40.0.1", "10.1.0.0/24"))
	ref := sampleAnnouncement().PodRef
	if err := a.Announce(ref, []netip.Addr{mustParseAddr("10.1.0.5")}); err != nil {
		t.Fatal(err)
	}
	first := awaitAnnouncement(t, b, 0)
	if first.PodRef != ref || first.Node != "a" || len(first.Addresses) != 1 || first.Addresses[0] != mustParseAddr("10.1.0.5") || time.Until(first.Expires) > Lifetime {
		t.Errorf("got %+v, want the announced hint", first)
	}
	awaitAnnouncement(t, c, 0)
	if err := a.Withdraw([]netip.Addr{mustParseAddr("10.1.0.5")}); err != nil {
		t.Fatal(err)
	}
	if h := awaitAnnouncement(t, b, first.Sequence); h.PodRef != (identity.PodRef{}) {
		t.Errorf("got %+v, want a withdrawal", h)
	}
}

// TestAnnouncementsFromUnauthorizedSourcesAreIgnored checks that an announcement must come from a known
// node's tunnel IP and port, arrive on a WireGuard device, and name only IPs in that node's pod CIDRs.
func TestAnnouncementsFromUnauthorizedSourcesAreIgnored(t *testing.T) {
	lo := []string{"lo"}
	_, announcements := startAnnouncer(t, "127.41.0.1", lo, testNode("b", "127.41.0.2", "10.2.0.0/24"))
	_, outside := startAnnouncer(t, "127.41.0.9", []string{"kith0"}, testNode("b", "127.41.0.2", "10.2.0.0/24"))
	valid, foreign, mixed := sampleAnnouncement(), sampleAnnouncement(), sampleAnnouncement()
	valid.Addresses = []netip.Addr{mustParseAddr("10.2.0.5")}
	foreign.Addresses = []netip.Addr{mustParseAddr("10.3.0.5")}
	mixed.Addresses = []netip.Addr{mustParseAddr("10.2.0.5"), mustParseAddr("10.3.0.5")}
	for _, tt := range []struct {
		from     netip.AddrPort
		to       string
		packet   []byte
		receiver <-chan identity.Announcement
	}{
		{withTestPort("127.41.0.3"), "127.41.0.1", mustEncode(t, valid), announcements},
		{netip.MustParseAddrPort("127.41.0.2:0"), "127.41.0.1", mustEncode(t, valid), announcements}, // an ephemeral port
		{withTestPort("127.41.0.2"), "127.41.0.1", mustEncode(t, foreign), announcements},
		{withTestPort("127.41.0.2"), "127.41.0.1", mustEncode(t, mixed), announcements},
		{withTestPort("127.41.0.2"), "127.41.0.1", append(mustEncode(t, valid), 0), announcements},
		{withTestPort("127.41.0.2"), "127.41.0.9", mustEncode(t, valid), outside},
	} {
		sendUDP(t, tt.from, tt.to, tt.packet)
		expectNoAnnouncement(t, tt.receiver)
	}
	sendUDP(t, withTestPort("127.41.0.2"), "127.41.0.1", mustEncode(t, valid))
	awaitAnnouncement(t, announcements, 0)
}

func withTestPort(ip string) netip.AddrPort { return netip.AddrPortFrom(mustParseAddr(ip), testPort) }

func sendUDP(t *testing.T, from netip.AddrPort, to string, packet []byte) {
	t.Helper()
	conn, err := net.DialUDP("udp", net.UDPAddrFromAddrPort(from), net.UDPAddrFromAddrPort(withTestPort(to)))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := conn.Write(packet); err != nil {
		t.Fatal(err)
	}
}

// TestAnnouncementIsDeliveredOverIPv6 checks that the socket filter on the ingress interface also lets IPv6 packets
// through.
func TestAnnouncementIsDeliveredOverIPv6(t *testing.T) {
	self := testNode("self", "::1", "fd00::/64")
	a, announcements := startAnnouncer(t, "::1", []string{"lo"}, self)
	if err := a.Announce(sampleAnnouncement().PodRef, []netip.Addr{mustParseAddr("fd00::5")}); err != nil {
		t.Fatal(err)
	}
	awaitAnnouncement(t, announcements, 0)
}

func TestSocketBindsToAnUnassignedIP(t *testing.T) {
	for _, ip := range []string{"192.0.2.77", "2001:db8::77"} {
		s, err := listen(netip.AddrPortFrom(mustParseAddr(ip), 0))
		if err != nil {
			t.Fatal(err)
		}
		s.conn.Close()
	}
}

// TestOverdueRetransmissionsAreSkipped checks that sendDue keeps the future transmissions of an announcement and drops
// all overdue ones.
func TestOverdueRetransmissionsAreSkipped(t *testing.T) {
	a := New(testPort, nil, nil)
	now := time.Now()
	for since, left := range map[time.Time]int{now.Add(time.Hour): 5, now.Add(-time.Hour): 0} {
		waiting := a.sendDue([]outgoingAnnouncement{{nil, since, sendSchedule()}})
		if got := len(waiting); (got > 0) != (left > 0) || got > 0 && len(waiting[0].remainingSends) != left {
			t.Errorf("queued %s from now: got %v, want %d transmissions left", since.Sub(now), waiting, left)
		}
	}
}

// TestAnnounceFailsInsteadOfBlockingWhenQueueIsFull calls Announce while nothing drains the queue.
func TestAnnounceFailsInsteadOfBlockingWhenQueueIsFull(t *testing.T) {
	a := New(testPort, nil, nil)
	refused := 0
	for range 3 * maxQueued {
		if a.Announce(sampleAnnouncement().PodRef, sampleAnnouncement().Addresses) != nil {
			refused++
		}
	}
	if refused != 2*maxQueued {
		t.Errorf("%d of %d hints were rejected, want all but %d", refused, 3*maxQueued, maxQueued)
	}
}

func TestIPOfLongRunningPodIsWithdrawn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := New(testPort, nil, nil)
		time.Sleep(2 * Lifetime)
		if err := a.Withdraw(sampleAnnouncement().Addresses); err != nil || len(a.queue) != 1 {
			t.Errorf("got %d queued hints and the error %v, want one hint", len(a.queue), err)
		}
	})
}

// TestDirectMessageReachesOnlyNodeThatOwnsPodIP checks that Send delivers a message only to the node that hosts the pod
// IP, and that the receiver learns the sender's name.
func TestDirectMessageReachesOnlyNodeThatOwnsPodIP(t *testing.T) {
	lo, notes := []string{"lo"}, make(chan string, 10)
	a, _ := startAnnouncer(t, "127.42.0.1", lo, testNode("b", "127.42.0.2", "10.2.0.0/24"), testNode("c", "127.42.0.3", "10.3.0.0/24"))
	for _, at := range []string{"b", "c"} {
		meshIP := map[string]string{"b": "127.42.0.2", "c": "127.42.0.3"}[at]
		receiver := New(testPort, lo, nil)
		receiver.OnMessage = func(from Node, message []byte) { notes <- at + " hears " + from.Name + " say " + string(message) }
		if err := receiver.SetNodes([]netip.Addr{mustParseAddr(meshIP)}, []Node{testNode("a", "127.42.0.1", "10.1.0.0/24")}); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = receiver.close() })
	}
	sendUDP(t, withTestPort("127.42.0.9"), "127.42.0.3", []byte(messageMagic+"I am nobody"))
	for _, pod := range []string{"10.3.0.7", "10.2.0.7"} {
		if err := a.Send(mustParseAddr(pod), []byte("no")); err != nil {
			t.Fatal(err)
		}
		want := map[string]string{"10.2.0.7": "b hears a say no", "10.3.0.7": "c hears a say no"}[pod]
		select {
		case got := <-notes:
			if got != want {
				t.Errorf("%s, want %s", got, want)
			}
		case <-time.After(receiveTimeout):
			t.Fatal("timed out waiting for a packet")
		}
	}
	if a.Send(mustParseAddr("10.9.0.7"), nil) == nil || a.Send(mustParseAddr("10.2.0.7"), make([]byte, maxMessageBytes+1)) == nil {
		t.Error("Tell accepted an unknown destination or an oversized note")
	}
}
