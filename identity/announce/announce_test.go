package announce

import (
	"context"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/kithnet/kith/identity"
)

const (
	testPort = 17948
	patience = 60 * time.Second
)

// testNode returns a Node with one mesh IP, which must be a loopback address, and one pod CIDR.
func node(name, mesh, cidr string) Node {
	return Node{Name: name, Addresses: []netip.Addr{address(mesh)}, CIDRs: []netip.Prefix{netip.MustParsePrefix(cidr)}}
}

func start(t *testing.T, own string, devices []string, nodes ...Node) (*Announcer, <-chan identity.Hint) {
	t.Helper()
	heard := make(chan identity.Hint, 100)
	a := New(testPort, devices, func(h identity.Hint) { heard <- h })
	if err := a.Follow([]netip.Addr{address(own)}, nodes); err != nil {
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
	return a, heard
}

// awaitHint returns the next hint with a sequence above after, skipping retransmissions.
func hear(t *testing.T, heard <-chan identity.Hint, after uint64) identity.Hint {
	t.Helper()
	for end := time.After(patience); ; {
		select {
		case h := <-heard:
			if h.Sequence > after {
				return h
			}
		case <-end:
			t.Fatal("nothing is heard")
		}
	}
}

func quiet(t *testing.T, heard <-chan identity.Hint) {
	t.Helper()
	select {
	case h := <-heard:
		t.Errorf("heard %+v", h)
	case <-time.After(300 * time.Millisecond):
	}
}

func TestSkippedNodesGetNoHints(t *testing.T) {
	lo, sender := []string{"lo"}, node("a", "127.41.0.1", "10.1.0.0/24")
	a, _ := start(t, "127.41.0.1", lo, node("b", "127.41.0.2", "10.2.0.0/24"), node("c", "127.41.0.3", "10.3.0.0/24"))
	a.Skip = func() map[string]bool { return map[string]bool{"b": true} } // Run reads it only after Announce
	_, b := start(t, "127.41.0.2", lo, sender)
	_, c := start(t, "127.41.0.3", lo, sender)
	if err := a.Announce(sample().Pin, []netip.Addr{address("10.1.0.5")}); err != nil {
		t.Fatal(err)
	}
	hear(t, c, 0)
	quiet(t, b)
}

func TestOthersHear(t *testing.T) {
	lo := []string{"lo"}
	a, _ := start(t, "127.40.0.1", lo, node("b", "127.40.0.2", "10.2.0.0/24"), node("c", "127.40.0.3", "10.3.0.0/24"))
	_, b := start(t, "127.40.0.2", lo, node("a", "127.40.0.1", "10.1.0.0/24"))
	_, c := start(t, "127.40.0.3", lo, node("a", "127.40.0.1", "10.1.0.0/24"))
	pin := sample().Pin
	if err := a.Announce(pin, []netip.Addr{address("10.1.0.5")}); err != nil {
		t.Fatal(err)
	}
	first := hear(t, b, 0)
	if first.Pin != pin || first.Node != "a" || len(first.Addresses) != 1 || first.Addresses[0] != address("10.1.0.5") || time.Until(first.Until) > Lifetime {
		t.Errorf("heard %+v", first)
	}
	hear(t, c, 0)
	if err := a.Withdraw([]netip.Addr{address("10.1.0.5")}); err != nil {
		t.Fatal(err)
	}
	if h := hear(t, b, first.Sequence); h.Pin != (identity.Pin{}) {
		t.Errorf("heard %+v, want that it is nobody's", h)
	}
}

// TestHintsFromUnauthorizedSourcesAreIgnored checks that a hint must come from a known node's mesh IP and port, through
// a mesh device, and name only IPs in that node's pod CIDRs.
func TestStrangersAreNotHeard(t *testing.T) {
	lo := []string{"lo"}
	_, heard := start(t, "127.41.0.1", lo, node("b", "127.41.0.2", "10.2.0.0/24"))
	_, outside := start(t, "127.41.0.9", []string{"kith0"}, node("b", "127.41.0.2", "10.2.0.0/24"))
	own, foreign, mixed := sample(), sample(), sample()
	own.Addresses = []netip.Addr{address("10.2.0.5")}
	foreign.Addresses = []netip.Addr{address("10.3.0.5")}
	mixed.Addresses = []netip.Addr{address("10.2.0.5"), address("10.3.0.5")}
	for _, tt := range []struct {
		from, to string
		packet   []byte
		by       <-chan identity.Hint
	}{
		{"127.41.0.3:17948", "127.41.0.1", encoded(t, own), heard},
		{"127.41.0.2:17949", "127.41.0.1", encoded(t, own), heard},
		{"127.41.0.2:17948", "127.41.0.1", encoded(t, foreign), heard},
		{"127.41.0.2:17948", "127.41.0.1", encoded(t, mixed), heard},
		{"127.41.0.2:17948", "127.41.0.1", append(encoded(t, own), 0), heard},
		{"127.41.0.2:17948", "127.41.0.9", encoded(t, own), outside},
	} {
		tell(t, tt.from, tt.to, tt.packet)
		quiet(t, tt.by)
	}
	tell(t, "127.41.0.2:17948", "127.41.0.1", encoded(t, own))
	hear(t, heard, 0)
}

func tell(t *testing.T, from, to string, packet []byte) {
	t.Helper()
	conn, err := net.DialUDP("udp", net.UDPAddrFromAddrPort(netip.MustParseAddrPort(from)), &net.UDPAddr{IP: net.ParseIP(to), Port: testPort})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := conn.Write(packet); err != nil {
		t.Fatal(err)
	}
}

// TestHintIsDeliveredOverIPv6 checks that the device filter also works on IPv6 sockets.
func TestIPv6(t *testing.T) {
	self := node("self", "::1", "fd00::/64")
	a, heard := start(t, "::1", []string{"lo"}, self)
	if err := a.Announce(sample().Pin, []netip.Addr{address("fd00::5")}); err != nil {
		t.Fatal(err)
	}
	hear(t, heard, 0)
}

// TestOverdueRetransmissionsAreSkipped checks that sendDue keeps the future transmissions of a hint and drops all
// overdue ones.
func TestSaidSeveralTimes(t *testing.T) {
	a := New(testPort, nil, nil)
	now := time.Now()
	for since, left := range map[time.Time]int{now.Add(time.Hour): 5, now.Add(-time.Hour): 0} {
		waiting := a.round([]saying{{nil, since, times()}})
		if got := len(waiting); (got > 0) != (left > 0) || got > 0 && len(waiting[0].times) != left {
			t.Errorf("%s after now: %v", since.Sub(now), waiting)
		}
	}
}

// TestAnnounceFailsInsteadOfBlockingWhenQueueIsFull calls Announce while nothing drains the queue.
func TestSayDoesNotWait(t *testing.T) {
	a := New(testPort, nil, nil)
	refused := 0
	for range 3 * maxWaiting {
		if a.Announce(sample().Pin, sample().Addresses) != nil {
			refused++
		}
	}
	if refused != 2*maxWaiting {
		t.Errorf("%d of %d are refused, want what is over %d", refused, 3*maxWaiting, maxWaiting)
	}
}

// TestWithdrawSendsOnlyIfHintMayBeValid checks that deleting a long-running pod sends nothing.
func TestOnlyWhatWasSaidIsTakenBack(t *testing.T) {
	a := New(testPort, nil, nil)
	taken := func(addr string) bool {
		t.Helper()
		before := len(a.queue)
		if err := a.Withdraw([]netip.Addr{address(addr)}); err != nil {
			t.Fatal(err)
		}
		return len(a.queue) > before
	}
	if !taken("10.1.0.5") {
		t.Error("not taken back what an agent before may have said")
	}
	a.started = time.Now().Add(-2 * Lifetime)
	if taken("10.1.0.5") {
		t.Error("taken back what nobody said")
	}
	if err := a.Announce(sample().Pin, sample().Addresses); err != nil {
		t.Fatal(err)
	}
	if !taken("10.1.0.5") {
		t.Error("not taken back what was said")
	}
}

// TestNoteReachesOnlyNodeThatOwnsPodIP also checks that the note is attributed to its sender.
func TestNotes(t *testing.T) {
	lo, notes := []string{"lo"}, make(chan string, 10)
	a, _ := start(t, "127.42.0.1", lo, node("b", "127.42.0.2", "10.2.0.0/24"), node("c", "127.42.0.3", "10.3.0.0/24"))
	for _, at := range []string{"b", "c"} {
		own := map[string]string{"b": "127.42.0.2", "c": "127.42.0.3"}[at]
		hearer := New(testPort, lo, nil)
		hearer.Note = func(from Node, note []byte) { notes <- at + " hears " + from.Name + " say " + string(note) }
		if err := hearer.Follow([]netip.Addr{address(own)}, []Node{node("a", "127.42.0.1", "10.1.0.0/24")}); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = hearer.close() })
	}
	tell(t, "127.42.0.9:17948", "127.42.0.3", []byte(noteMagic+"I am nobody"))
	for _, pod := range []string{"10.3.0.7", "10.2.0.7"} {
		if err := a.Tell(address(pod), []byte("no")); err != nil {
			t.Fatal(err)
		}
		want := map[string]string{"10.2.0.7": "b hears a say no", "10.3.0.7": "c hears a say no"}[pod]
		select {
		case got := <-notes:
			if got != want {
				t.Errorf("%s, want %s", got, want)
			}
		case <-time.After(patience):
			t.Fatal("nothing is heard")
		}
	}
	if a.Tell(address("10.9.0.7"), nil) == nil || a.Tell(address("10.2.0.7"), make([]byte, maxNote+1)) == nil {
		t.Error("a note that goes nowhere, or is too long, is no error")
	}
}
