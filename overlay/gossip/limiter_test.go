package gossip

import (
	"log/slog"
	"net/netip"
	"slices"
	"testing"
	"time"
)

func TestRecentDropsExpireByCauseAndCountersStay(t *testing.T) {
	g := &Gossip{limiter: newLimiter(func(netip.Addr) bool { return true }, slog.New(slog.DiscardHandler))}
	now, peer := time.Now(), netip.MustParseAddr("192.0.2.1")
	g.limiter.now = func() time.Time { return now }
	check := func(when string, want ...DropCount) {
		t.Helper()
		if got := g.RecentDropCounts(time.Minute); !slices.Equal(got, want) {
			t.Errorf("%s: got %v, want %v", when, got, want)
		}
	}
	for g.limiter.allowPacket(peer, 100) { // a node that was paused reads its backlog at once
	}
	check("after the backlog", DropCount{peer, PacketRate, 1})
	now = now.Add(time.Minute)
	g.limiter.allowPacket(peer, 100)
	check("a minute later")
	g.limiter.allowPacket(peer, 0)
	check("after another cause", DropCount{peer, PacketSize, 1})
	if got := g.DropCounts(); len(got) != 2 {
		t.Errorf("got the counters %v, want both causes", got)
	}
}
