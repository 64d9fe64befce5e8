package gossip

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
)

// singleSeed returns a seed map with one address for one member.
func singleSeed(name string, addr netip.AddrPort) map[string][]netip.AddrPort {
	return map[string][]netip.AddrPort{name: {addr}}
}

// TestRejoinTriesOneAddressPerLostNode checks that a node with many seed addresses gets no more attempts than others,
// and that a live node gets none.
func TestRejoinTriesOneAddressPerLostNode(t *testing.T) {
	at := func(host int) netip.AddrPort {
		return netip.AddrPortFrom(netip.MustParseAddr(fmt.Sprintf("192.0.2.%d", host)), testPort)
	}
	r := &memberTable{
		entries: map[string]memberEntry{"alive": {at(1), true}, "dead": {at(2), false}},
		seeds:   map[string][]netip.AddrPort{"liar": {at(1)}, "lost": {at(3)}, "alive": nil},
	}
	for host := 10; host < 250; host++ {
		r.seeds["liar"] = append(r.seeds["liar"], at(host))
		r.seeds["alive"] = append(r.seeds["alive"], at(host))
	}
	for range 100 {
		got := sampleAddresses(r.lostAddresses())
		if len(got) != 3 || !slices.Contains(got, at(2)) || !slices.Contains(got, at(3)) || slices.Contains(got, at(1)) {
			t.Fatalf("tries %v, want %s, %s and one of the liar's", got, at(2), at(3))
		}
	}
}

// TestRejoinLimitsFullExchanges uses a seed that accepts connections but never becomes a member, like an overloaded
// node. A busy machine can only lower the rate.
func TestRejoinLimitsFullExchanges(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 71)
	seed, err := net.Listen("tcp", fmt.Sprintf("%s:%d", c.addr(1), testPort))
	if err != nil {
		t.Fatal(err)
	}
	defer seed.Close()
	var exchanges atomic.Int64
	go func() {
		for {
			conn, err := seed.Accept()
			if err != nil {
				return
			}
			exchanges.Add(1)
			conn.Close()
		}
	}()
	start := time.Now()
	a := c.start("a", 2)
	kithtest.Eventually(t, "a keeps trying its seed", func() bool { return exchanges.Load() > 2*exchangeBurst })
	got := exchanges.Load()
	if limit := exchangeBurst + int64(exchangesPerInterval*time.Since(start)/a.config.Intervals.Rejoin); got > limit {
		t.Errorf("got %d exchanges, want at most %d", got, limit)
	}
}

func TestMembersSpreadTheirRejoinRounds(t *testing.T) {
	const period = 5 * time.Second
	newSeed := singleSeed("new", netip.MustParseAddrPort("192.0.2.1:7950"))
	for name, tt := range map[string]struct {
		members               int
		seeds                 map[string][]netip.AddrPort
		wantSpread, wantAllBy time.Duration
	}{
		"periodic":                  {250, nil, period / 2, period},
		"new seed":                  {250, newSeed, period / 2, period},
		"new seed in a small mesh":  {3, newSeed, 0, 2 * seedRoundSpacing},
		"new seed of a lone member": {1, newSeed, 0, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			start, waited := time.Now(), make([]time.Duration, tt.members)
			var members sync.WaitGroup
			for i := range waited {
				r := newMemberTable("self", nil, nil)
				for other := range tt.members {
					r.entries[fmt.Sprint(other)] = memberEntry{alive: true}
				}
				r.setSeeds(tt.seeds)
				members.Go(func() {
					newRoundTimer(r, period).wait(t.Context(), period)
					waited[i] = time.Since(start)
				})
			}
			members.Wait()
			if got := slices.Max(waited); got > tt.wantAllBy {
				t.Errorf("%s: got the last round after %s, want at most %s", name, got, tt.wantAllBy)
			}
			if got := slices.Max(waited) - slices.Min(waited); got < tt.wantSpread {
				t.Errorf("%s: got all rounds within %s, want at least %s", name, got, tt.wantSpread)
			}
		})
	}
}

func TestPingSucceedsOnlyWhileMemberIsReachable(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 72)
	a, b := c.start("a", 1), c.start("b", 2)
	kithtest.Eventually(t, "b answers a ping", func() bool { return a.Ping("b") })
	c.network.assignSide(1, b.addr)
	for _, name := range []string{"b", "unknown"} {
		if a.Ping(name) {
			t.Errorf("%s answered a ping", name)
		}
	}
}
