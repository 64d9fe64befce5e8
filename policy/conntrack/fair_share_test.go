package conntrack

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/internal/kithtest/testscale"
)

func addr(s string) netip.Addr { return netip.MustParseAddr(s) }

// testAddresses returns the IPs of a two-node cluster, as seen from the first node.
func testAddresses() IPClassifier {
	own := []netip.Addr{addr("192.0.2.1"), addr("10.244.1.1"), addr("fd00:1::1")}
	return NewIPClassifier(
		[]netip.Prefix{netip.MustParsePrefix("10.244.1.0/24"), netip.MustParsePrefix("10.244.2.0/25"), netip.MustParsePrefix("fd00:1::/64")},
		append(own, addr("192.0.2.2"), addr("10.244.2.1")), own)
}

func TestConnectionIsChargedToClientPodElseServerPod(t *testing.T) {
	opens := func(s string) Owner { return Owner{addr(s), ClientSide} }
	answers := func(s string) Owner { return Owner{addr(s), ServerSide} }
	for _, tt := range []struct {
		name, from, to string
		want           Owner
	}{
		{"local pod to an external host", "10.244.1.5", "203.0.113.1", opens("10.244.1.5")},
		{"pod to pod", "10.244.1.5", "10.244.1.6", opens("10.244.1.5")},
		{"remote pod to a local pod", "10.244.2.5", "10.244.1.6", opens("10.244.2.5")},
		{"a pod of this node by IPv6", "fd00:1::5", "2001:db8::1", opens("fd00:1::5")},
		{"pod to its node", "10.244.1.5", "192.0.2.1", opens("10.244.1.5")},
		{"a client from outside", "203.0.113.1", "10.244.1.6", answers("10.244.1.6")},
		{"a client from outside, to a pod of another node", "203.0.113.1", "10.244.2.6", answers("10.244.2.6")},
		{"another node", "192.0.2.2", "10.244.1.6", answers("10.244.1.6")},
		{"another node, by the mesh", "10.244.2.1", "10.244.1.6", answers("10.244.1.6")},
		{"this node", "192.0.2.1", "10.244.1.6", Owner{}},
		{"this node, by the mesh", "10.244.1.1", "10.244.2.6", Owner{}},
		{"this node to itself", "127.0.0.1", "127.0.0.1", Owner{}},
		{"a client of this node", "203.0.113.1", "192.0.2.1", Owner{}},
		{"IP just outside a pod CIDR", "10.244.2.200", "203.0.113.1", Owner{}},
	} {
		got, ok := testAddresses().ownerOf(Connection{ClientIP: addr(tt.from), ServerIP: addr(tt.to)})
		if got != tt.want || ok != (tt.want != Owner{}) {
			t.Errorf("%s: got owner %v, want %v", tt.name, got, tt.want)
		}
	}
}

// podIP returns the IP of the nth pod on the local node.
func podIP(n int) netip.Addr { return netip.AddrFrom4([4]byte{10, 244, 1, byte(n + 2)}) }

// clientOwner returns the owner of the connections that the nth local pod opens as a client.
func clientOwner(n int) Owner { return Owner{podIP(n), ClientSide} }

var (
	tcpEstablished = TimeoutClass{Protocol: 6, State: 3, SeenReply: true}
	tcpTimeWait    = TimeoutClass{Protocol: 6, State: 7, SeenReply: true} // TIME_WAIT
)

// newTestCounter returns an EntryCounter in which pod n has opened counts[n] connections of the given class.
func newTestCounter(class TimeoutClass, counts ...int) *EntryCounter {
	c := NewEntryCounter(testAddresses())
	for n, count := range counts {
		c.addConnections(podIP(n), class, count)
	}
	return c
}

func (c *EntryCounter) addConnections(from netip.Addr, class TimeoutClass, count int) {
	for range count {
		c.Count(Connection{ClientIP: from, ServerIP: addr("203.0.113.1"), Class: class, SeenReply: class.SeenReply})
	}
}

var testNow = time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)

func TestPodAboveFairShareIsRateLimitedAndLosesExcess(t *testing.T) {
	limited := func(n, entries, share int) LimitedOwner { return LimitedOwner{clientOwner(n), entries, share} }
	for _, tt := range []struct {
		name        string
		counter     *EntryCounter
		before      LimiterState
		wantLimited []LimitedOwner
		wantEvicted map[Owner]int
	}{
		{"one pod has nearly all entries", newTestCounter(tcpEstablished, 900, 30, 20), LimiterState{}, []LimitedOwner{limited(0, 900, 650)}, map[Owner]int{clientOwner(0): 250}},
		{"two pods have nearly all entries", newTestCounter(tcpEstablished, 450, 20, 480), LimiterState{},
			[]LimitedOwner{limited(2, 480, 340), limited(0, 450, 340)}, map[Owner]int{clientOwner(0): 110, clientOwner(2): 140}},
		{"equal usage", newTestCounter(tcpEstablished, 200, 200, 200, 200), LimiterState{},
			[]LimitedOwner{limited(0, 200, 175), limited(1, 200, 175), limited(2, 200, 175), limited(3, 200, 175)},
			map[Owner]int{clientOwner(0): 25, clientOwner(1): 25, clientOwner(2): 25, clientOwner(3): 25}},
		{"all fit", newTestCounter(tcpEstablished, 500, 100), LimiterState{}, nil, map[Owner]int{}},
		{"empty table", newTestCounter(tcpEstablished), LimiterState{}, nil, map[Owner]int{}},
		{"closing connections are evicted without a limit", newTestCounter(tcpTimeWait, 900, 30), LimiterState{}, nil, map[Owner]int{clientOwner(0): 230}},
		{"closing connections, repeated soon", newTestCounter(tcpTimeWait, 900, 30), LimiterState{lastScan: testNow.Add(-repeatExcessWindow), evicted: map[Owner]int{clientOwner(0): 9}},
			[]LimitedOwner{limited(0, 900, 670)}, map[Owner]int{clientOwner(0): 230}},
		{"closing connections, repeated much later", newTestCounter(tcpTimeWait, 900, 30), LimiterState{lastScan: testNow.Add(-repeatExcessWindow - 1), evicted: map[Owner]int{clientOwner(0): 9}},
			nil, map[Owner]int{clientOwner(0): 230}},
		{"limited, and at its share", newTestCounter(tcpEstablished, 650, 30), LimiterState{LimitedOwners: []LimitedOwner{limited(0, 900, 650)}}, []LimitedOwner{limited(0, 650, 650)}, map[Owner]int{}},
		{"limited, and at half its share", newTestCounter(tcpEstablished, 325, 330), LimiterState{LimitedOwners: []LimitedOwner{limited(0, 900, 650)}}, []LimitedOwner{limited(0, 325, 330)}, map[Owner]int{}},
		{"limited, and below half its share", newTestCounter(tcpEstablished, 100, 330), LimiterState{LimitedOwners: []LimitedOwner{limited(0, 900, 650)}}, nil, map[Owner]int{}},
		{"limited, and without entries", newTestCounter(tcpEstablished, 0, 330), LimiterState{LimitedOwners: []LimitedOwner{limited(0, 900, 650)}}, nil, map[Owner]int{}},
		{"limited, and its excess is closing connections", newTestCounter(tcpTimeWait, 900), LimiterState{LimitedOwners: []LimitedOwner{limited(0, 900, 650)}},
			[]LimitedOwner{limited(0, 900, 700)}, map[Owner]int{clientOwner(0): 200}},
	} {
		j := tt.counter.Evaluate(1000, tt.before, testNow)
		same := cmp.Comparer(func(a, b netip.Addr) bool { return a == b })
		if d := cmp.Diff(ScanResult{tt.wantLimited, tt.wantEvicted}, j, same); d != "" {
			t.Errorf("%s (-want +got):\n%s", tt.name, d)
		}
	}
}

// TestNodeConnectionsDoNotEvictPods checks that pods may still use half of the target table usage when the node's own
// connections fill the table.
func TestNodeConnectionsDoNotEvictPods(t *testing.T) {
	c := newTestCounter(tcpEstablished, 100, 50)
	c.addConnections(addr("192.0.2.1"), tcpEstablished, 700)
	if j := c.Evaluate(1000, LimiterState{}, testNow); len(j.LimitedOwners)+len(j.Evictions) > 0 {
		t.Errorf("got limits %v and evictions %v, want none", j.LimitedOwners, j.Evictions)
	}
}

// TestEvictionKeepsMinimumShareAndReachesTarget checks on random usage that every pod keeps the minimum share, that the
// remaining entries fit within TargetUsage percent of the table or within the minimum shares, and that one scan evicts
// at most MaxEvictions entries.
func TestEvictionKeepsMinimumShareAndReachesTarget(t *testing.T) {
	r := rand.New(rand.NewPCG(testscale.Seed(t, 1), 1))
	for range 300 {
		capacity, total := 1+r.IntN(5000), 0
		counts := make([]int, r.IntN(110))
		for i := range counts {
			counts[i] = int(float64(r.IntN(capacity+1)) * r.Float64() * r.Float64())
			total += counts[i]
		}
		j := newTestCounter(tcpEstablished, counts...).Evaluate(capacity, LimiterState{}, testNow)
		remaining := total
		for h, n := range j.Evictions {
			remaining -= n
			entries := counts[int(h.Address.As4()[3])-2]
			if n <= 0 || entries-n < capacity/minShareDivisor {
				t.Fatalf("capacity %d, counts %v: %v has %d entries and loses %d, want it to keep the minimum share", capacity, counts, h, entries, n)
			}
		}
		if room := capacity * TargetUsage / 100; total-remaining < MaxEvictions-len(counts) && remaining > max(room, len(counts)*max(capacity/minShareDivisor, 1)) {
			t.Fatalf("capacity %d, counts %v: %d entries remain, which is above the target", capacity, counts, remaining)
		}
		if len(j.LimitedOwners) < len(j.Evictions) {
			t.Fatalf("got limits %v and evictions %v, want a limit for each evicted pod", j.LimitedOwners, j.Evictions)
		}
	}
	j := newTestCounter(tcpEstablished, 60000, 90000).Evaluate(100000, LimiterState{}, testNow)
	if sum := j.Evictions[clientOwner(0)] + j.Evictions[clientOwner(1)]; sum > MaxEvictions || sum < MaxEvictions-2 {
		t.Errorf("got %d evictions at once, want about %d", sum, MaxEvictions)
	}
}

func TestScanIsScheduledByUsageThresholdsAndIntervals(t *testing.T) {
	oneLimited, late := []LimitedOwner{{Owner: clientOwner(0)}}, testNow.Add(time.Hour)
	for _, tt := range []struct {
		name  string
		watch LimiterState
		count int
		want  Action
	}{
		{"empty", LimiterState{}, 0, ActionNone},
		{"at HighWater", LimiterState{}, 800, ActionNone},
		{"above HighWater", LimiterState{}, 801, ActionScan},
		{"full", LimiterState{}, 1000, ActionScan},
		{"just scanned", LimiterState{lastScan: late.Add(-scanInterval + 1), evicted: map[Owner]int{clientOwner(0): 1}}, 1000, ActionNone},
		{"scan interval elapsed", LimiterState{lastScan: late.Add(-scanInterval), evicted: map[Owner]int{clientOwner(0): 1}}, 1000, ActionScan},
		{"last scan evicted nothing", LimiterState{lastScan: late.Add(-scanInterval)}, 1000, ActionNone},
		{"idle scan interval elapsed", LimiterState{lastScan: late.Add(-idleScanInterval)}, 1000, ActionScan},
		{"limited", LimiterState{LimitedOwners: oneLimited}, 750, ActionNone},
		{"limited, above AgainWater", LimiterState{LimitedOwners: oneLimited}, 751, ActionScan},
		{"limited, at CalmWater", LimiterState{LimitedOwners: oneLimited}, 600, ActionNone},
		{"limited, below CalmWater", LimiterState{LimitedOwners: oneLimited}, 599, ActionRelease},
	} {
		if got := tt.watch.NextAction(tt.count, 1000, late); got != tt.want {
			t.Errorf("%s: %v, want %v", tt.name, got, tt.want)
		}
	}
	if got := (LimiterState{}).NextAction(5, 0, late); got != ActionNone {
		t.Errorf("zero capacity: got %v, want Rest", got)
	}
	if got := (LimiterState{LimitedOwners: oneLimited}).WithoutLimits(); got.LimitedOwners != nil {
		t.Errorf("Released = %v, want no limits", got)
	}
}

// TestEvictionPrefersClosingOrUnansweredThenLongestIdle also checks that only the entries of the pod above its share
// are evicted.
func TestEvictionPrefersClosingOrUnansweredThenLongestIdle(t *testing.T) {
	day := 24 * time.Hour
	unanswered := TimeoutClass{Protocol: 6, State: 1}
	stream := TimeoutClass{Protocol: 17, SeenReply: true}
	all := []struct {
		name    string
		from    netip.Addr
		class   TimeoutClass
		timeout time.Duration
	}{
		{"fresh", podIP(0), tcpEstablished, day},
		{"idle for an hour", podIP(0), tcpEstablished, day - time.Hour},
		{"idle for a minute", podIP(0), tcpEstablished, day - time.Minute},
		{"fresh datagrams", podIP(0), stream, 2 * time.Minute},
		{"datagrams of a minute ago", podIP(0), stream, 58 * time.Second},
		{"TIME_WAIT", podIP(0), tcpTimeWait, 2 * time.Minute},
		{"unanswered", podIP(0), unanswered, 2 * time.Minute},
		{"idle, of another pod", podIP(1), tcpEstablished, time.Hour},
		{"of the node", addr("192.0.2.1"), tcpEstablished, time.Hour},
	}
	c := NewEntryCounter(testAddresses())
	connection := func(from netip.Addr, class TimeoutClass, rest time.Duration) Connection {
		return Connection{ClientIP: from, ServerIP: podIP(3), Class: class, SeenReply: class.SeenReply, Timeout: rest}
	}
	for _, x := range all {
		c.Count(connection(x.from, x.class, x.timeout))
	}
	order := []string{"unanswered", "TIME_WAIT", "idle for an hour", "datagrams of a minute ago", "idle for a minute", "fresh", "fresh datagrams"}
	for n := range len(order) + 2 {
		s := NewEvictionSelector[string](c, ScanResult{Evictions: map[Owner]int{clientOwner(0): n, clientOwner(9): 5}})
		for _, x := range all {
			s.Offer(connection(x.from, x.class, x.timeout), func() string { return x.name })
		}
		want, got := slices.Clone(order[:min(n, len(order))]), s.Selected()
		// skip: the last evicted and the first kept connection have equal rank, so either may be picked
		if n == 1 || n == 6 {
			continue
		}
		slices.Sort(want)
		slices.Sort(got)
		if !slices.Equal(got, want) {
			t.Errorf("evicting %d: got %q, want %q", n, got, want)
		}
	}
}

// TestCountingAndEvictionUseBoundedMemory checks that an EntryCounter tracks at most maxOwners pod IPs, and that an
// EvictionSelector stores only the entries to evict.
func TestCountingAndEvictionUseBoundedMemory(t *testing.T) {
	own := NewIPClassifier([]netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}, nil, nil)
	c, from := NewEntryCounter(own), addr("10.0.0.0")
	for range maxOwners + 1000 {
		c.Count(Connection{ClientIP: from, ServerIP: from})
		from = from.Next()
	}
	c.Count(Connection{ClientIP: addr("10.0.0.7"), ServerIP: from})
	if len(c.counts) != maxOwners || c.total != maxOwners+1001 || c.counts[Owner{addr("10.0.0.7"), ClientSide}].total != 2 {
		t.Errorf("got %d owners and %d connections, want %d and %d", len(c.counts), c.total, maxOwners, maxOwners+1001)
	}
	s := NewEvictionSelector[string](c, ScanResult{Evictions: map[Owner]int{{addr("10.0.0.7"), ClientSide}: 5}})
	names := 0
	for range 1000 {
		s.Offer(Connection{ClientIP: addr("10.0.0.7")}, func() string { names++; return fmt.Sprint(names) })
	}
	if len(s.Selected()) != 5 || names != 5 {
		t.Errorf("got %d selected entries and %d keys built, want 5 of each", len(s.Selected()), names)
	}
}

func TestLimitsAndEvictionsDoNotDependOnEntryOrder(t *testing.T) {
	forth, back := newTestCounter(tcpEstablished, 300, 500, 500, 40), NewEntryCounter(testAddresses())
	for n, count := range []int{40, 500, 500, 300} {
		back.addConnections(podIP(3-n), tcpEstablished, count)
	}
	a, b := forth.Evaluate(1000, LimiterState{}, testNow), back.Evaluate(1000, LimiterState{}, testNow)
	if !slices.Equal(a.LimitedOwners, b.LimitedOwners) || !maps.Equal(a.Evictions, b.Evictions) {
		t.Errorf("got %v and %v for different orders, want equal results", a, b)
	}
}

func TestConnectionRateIsSplitAmongLimitedPods(t *testing.T) {
	for _, tt := range []struct{ capacity, limited, want int }{{262144, 0, 512}, {262144, 1, 512}, {262144, 4, 128}, {262144, 1000, 1}, {100, 1, 1}} {
		if got := RatePerOwner(tt.capacity, tt.limited); got != tt.want {
			t.Errorf("%d limited pods, capacity %d: got %d per second, want %d", tt.limited, tt.capacity, got, tt.want)
		}
	}
}

// TestEvictionTreatsOffloadedConnectionsAsActive checks that the remaining timeout of a connection in a flowtable is
// ignored. For offloaded connections the kernel reports either no timeout or one day.
func TestEvictionTreatsOffloadedConnectionsAsActive(t *testing.T) {
	udp := TimeoutClass{Protocol: 17, SeenReply: true}
	all := map[string]Connection{
		"offloaded":           {Class: udp, Offloaded: true},
		"offloaded for a day": {Class: udp, Offloaded: true, Timeout: 24 * time.Hour},
		"active UDP":          {Class: udp, Timeout: 2 * time.Minute},
		"active TCP":          {Class: tcpEstablished, Timeout: time.Hour},
		"idle TCP":            {Class: tcpEstablished, Timeout: time.Hour - time.Minute},
	}
	counter := NewEntryCounter(testAddresses())
	for name, c := range all {
		c.ClientIP = podIP(0)
		c.ServerIP = podIP(1)
		c.SeenReply = true
		all[name] = c
		counter.Count(c)
	}
	s := NewEvictionSelector[string](counter, ScanResult{Evictions: map[Owner]int{clientOwner(0): 1}})
	for name, c := range all {
		s.Offer(c, func() string { return name })
	}
	if got := s.Selected(); len(got) != 1 || got[0] != "idle TCP" {
		t.Errorf("evicted %q, want the idle connection", got)
	}
}
