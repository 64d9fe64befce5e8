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
func testAddresses() Addresses {
	own := []netip.Addr{addr("192.0.2.1"), addr("10.244.1.1"), addr("fd00:1::1")}
	return NewAddresses(
		[]netip.Prefix{netip.MustParsePrefix("10.244.1.0/24"), netip.MustParsePrefix("10.244.2.0/25"), netip.MustParsePrefix("fd00:1::/64")},
		append(own, addr("192.0.2.2"), addr("10.244.2.1")), own)
}

func TestConnectionIsChargedToClientPodElseServerPod(t *testing.T) {
	opens := func(s string) Holder { return Holder{addr(s), Opens} }
	answers := func(s string) Holder { return Holder{addr(s), Answers} }
	for _, tt := range []struct {
		name, from, to string
		want           Holder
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
		{"this node", "192.0.2.1", "10.244.1.6", Holder{}},
		{"this node, by the mesh", "10.244.1.1", "10.244.2.6", Holder{}},
		{"this node to itself", "127.0.0.1", "127.0.0.1", Holder{}},
		{"a client of this node", "203.0.113.1", "192.0.2.1", Holder{}},
		{"IP just outside a pod CIDR", "10.244.2.200", "203.0.113.1", Holder{}},
	} {
		got, ok := testAddresses().Holder(Connection{Opener: addr(tt.from), Answerer: addr(tt.to)})
		if got != tt.want || ok != (tt.want != Holder{}) {
			t.Errorf("%s: got owner %v, want %v", tt.name, got, tt.want)
		}
	}
}

// podIP returns the IP of the nth pod on the local node.
func podIP(n int) netip.Addr { return netip.AddrFrom4([4]byte{10, 244, 1, byte(n + 2)}) }

// clientHolder returns the owner of the connections that the nth local pod opens as a client.
func clientHolder(n int) Holder { return Holder{podIP(n), Opens} }

var (
	tcpEstablished = Class{Protocol: 6, State: 3, Answered: true}
	tcpTimeWait    = Class{Protocol: 6, State: 7, Answered: true} // TIME_WAIT
)

// newTestCensus returns a Census in which pod n has opened counts[n] connections of the given class.
func newTestCensus(class Class, counts ...int) *Census {
	c := NewCensus(testAddresses())
	for n, count := range counts {
		c.addConnections(podIP(n), class, count)
	}
	return c
}

func (c *Census) addConnections(from netip.Addr, class Class, count int) {
	for range count {
		c.Count(Connection{Opener: from, Answerer: addr("203.0.113.1"), Class: class, Answered: class.Answered})
	}
}

var testNow = time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)

func TestPodAboveFairShareIsRateLimitedAndLosesExcess(t *testing.T) {
	limited := func(n, held, share int) Excess { return Excess{clientHolder(n), held, share} }
	for _, tt := range []struct {
		name        string
		census      *Census
		before      Watch
		wantLimited []Excess
		wantEvicted map[Holder]int
	}{
		{"one pod has nearly all entries", newTestCensus(tcpEstablished, 900, 30, 20), Watch{}, []Excess{limited(0, 900, 650)}, map[Holder]int{clientHolder(0): 250}},
		{"two pods have nearly all entries", newTestCensus(tcpEstablished, 450, 20, 480), Watch{},
			[]Excess{limited(2, 480, 340), limited(0, 450, 340)}, map[Holder]int{clientHolder(0): 110, clientHolder(2): 140}},
		{"equal usage", newTestCensus(tcpEstablished, 200, 200, 200, 200), Watch{},
			[]Excess{limited(0, 200, 175), limited(1, 200, 175), limited(2, 200, 175), limited(3, 200, 175)},
			map[Holder]int{clientHolder(0): 25, clientHolder(1): 25, clientHolder(2): 25, clientHolder(3): 25}},
		{"all fit", newTestCensus(tcpEstablished, 500, 100), Watch{}, nil, map[Holder]int{}},
		{"empty table", newTestCensus(tcpEstablished), Watch{}, nil, map[Holder]int{}},
		{"closing connections are evicted without a limit", newTestCensus(tcpTimeWait, 900, 30), Watch{}, nil, map[Holder]int{clientHolder(0): 230}},
		{"closing connections, repeated soon", newTestCensus(tcpTimeWait, 900, 30), Watch{lastScan: testNow.Add(-repeatExcessWindow), evicted: map[Holder]int{clientHolder(0): 9}},
			[]Excess{limited(0, 900, 670)}, map[Holder]int{clientHolder(0): 230}},
		{"closing connections, repeated much later", newTestCensus(tcpTimeWait, 900, 30), Watch{lastScan: testNow.Add(-repeatExcessWindow - 1), evicted: map[Holder]int{clientHolder(0): 9}},
			nil, map[Holder]int{clientHolder(0): 230}},
		{"limited, and at its share", newTestCensus(tcpEstablished, 650, 30), Watch{Limited: []Excess{limited(0, 900, 650)}}, []Excess{limited(0, 650, 650)}, map[Holder]int{}},
		{"limited, and at half its share", newTestCensus(tcpEstablished, 325, 330), Watch{Limited: []Excess{limited(0, 900, 650)}}, []Excess{limited(0, 325, 330)}, map[Holder]int{}},
		{"limited, and below half its share", newTestCensus(tcpEstablished, 100, 330), Watch{Limited: []Excess{limited(0, 900, 650)}}, nil, map[Holder]int{}},
		{"limited, and without entries", newTestCensus(tcpEstablished, 0, 330), Watch{Limited: []Excess{limited(0, 900, 650)}}, nil, map[Holder]int{}},
		{"limited, and its excess is closing connections", newTestCensus(tcpTimeWait, 900), Watch{Limited: []Excess{limited(0, 900, 650)}},
			[]Excess{limited(0, 900, 700)}, map[Holder]int{clientHolder(0): 200}},
	} {
		j := tt.census.Judge(1000, tt.before, testNow)
		same := cmp.Comparer(func(a, b netip.Addr) bool { return a == b })
		if d := cmp.Diff(Judgement{tt.wantLimited, tt.wantEvicted}, j, same); d != "" {
			t.Errorf("%s (-want +got):\n%s", tt.name, d)
		}
	}
}

// TestNodeConnectionsDoNotEvictPods checks that pods may still use half of the target table usage when the node's own
// connections fill the table.
func TestNodeConnectionsDoNotEvictPods(t *testing.T) {
	c := newTestCensus(tcpEstablished, 100, 50)
	c.addConnections(addr("192.0.2.1"), tcpEstablished, 700)
	if j := c.Judge(1000, Watch{}, testNow); len(j.Limited)+len(j.End) > 0 {
		t.Errorf("got limits %v and evictions %v, want none", j.Limited, j.End)
	}
}

// TestEvictionKeepsMinimumShareAndReachesTarget checks on random usage that every pod keeps the minimum share, that the
// remaining entries fit within LowWater percent of the table or within the minimum shares, and that one scan evicts at
// most MostEnds entries.
func TestEvictionKeepsMinimumShareAndReachesTarget(t *testing.T) {
	r := rand.New(rand.NewPCG(testscale.Seed(t, 1), 1))
	for range 300 {
		capacity, total := 1+r.IntN(5000), 0
		counts := make([]int, r.IntN(110))
		for i := range counts {
			counts[i] = int(float64(r.IntN(capacity+1)) * r.Float64() * r.Float64())
			total += counts[i]
		}
		j := newTestCensus(tcpEstablished, counts...).Judge(capacity, Watch{}, testNow)
		remaining := total
		for h, n := range j.End {
			remaining -= n
			held := counts[int(h.Address.As4()[3])-2]
			if n <= 0 || held-n < capacity/minShareDivisor {
				t.Fatalf("capacity %d, counts %v: %v has %d entries and loses %d, want it to keep the minimum share", capacity, counts, h, held, n)
			}
		}
		if room := capacity * LowWater / 100; total-remaining < MostEnds-len(counts) && remaining > max(room, len(counts)*max(capacity/minShareDivisor, 1)) {
			t.Fatalf("capacity %d, counts %v: %d entries remain, which is above the target", capacity, counts, remaining)
		}
		if len(j.Limited) < len(j.End) {
			t.Fatalf("got limits %v and evictions %v, want a limit for each evicted pod", j.Limited, j.End)
		}
	}
	j := newTestCensus(tcpEstablished, 60000, 90000).Judge(100000, Watch{}, testNow)
	if sum := j.End[clientHolder(0)] + j.End[clientHolder(1)]; sum > MostEnds || sum < MostEnds-2 {
		t.Errorf("got %d evictions at once, want about %d", sum, MostEnds)
	}
}

func TestScanIsScheduledByUsageThresholdsAndIntervals(t *testing.T) {
	oneLimited, late := []Excess{{Holder: clientHolder(0)}}, testNow.Add(time.Hour)
	for _, tt := range []struct {
		name  string
		watch Watch
		count int
		want  Step
	}{
		{"empty", Watch{}, 0, Rest},
		{"at HighWater", Watch{}, 800, Rest},
		{"above HighWater", Watch{}, 801, Look},
		{"full", Watch{}, 1000, Look},
		{"just scanned", Watch{lastScan: late.Add(-scanInterval + 1), evicted: map[Holder]int{clientHolder(0): 1}}, 1000, Rest},
		{"scan interval elapsed", Watch{lastScan: late.Add(-scanInterval), evicted: map[Holder]int{clientHolder(0): 1}}, 1000, Look},
		{"last scan evicted nothing", Watch{lastScan: late.Add(-scanInterval)}, 1000, Rest},
		{"idle scan interval elapsed", Watch{lastScan: late.Add(-idleScanInterval)}, 1000, Look},
		{"limited", Watch{Limited: oneLimited}, 750, Rest},
		{"limited, above AgainWater", Watch{Limited: oneLimited}, 751, Look},
		{"limited, at CalmWater", Watch{Limited: oneLimited}, 600, Rest},
		{"limited, below CalmWater", Watch{Limited: oneLimited}, 599, Release},
	} {
		if got := tt.watch.Due(tt.count, 1000, late); got != tt.want {
			t.Errorf("%s: %v, want %v", tt.name, got, tt.want)
		}
	}
	if got := (Watch{}).Due(5, 0, late); got != Rest {
		t.Errorf("zero capacity: got %v, want Rest", got)
	}
	if got := (Watch{Limited: oneLimited}).Released(); got.Limited != nil {
		t.Errorf("Released = %v, want no limits", got)
	}
}

// TestEvictionPrefersClosingOrUnansweredThenLongestIdle also checks that only the entries of the pod above its share
// are evicted.
func TestEvictionPrefersClosingOrUnansweredThenLongestIdle(t *testing.T) {
	day := 24 * time.Hour
	unanswered := Class{Protocol: 6, State: 1}
	stream := Class{Protocol: 17, Answered: true}
	all := []struct {
		name    string
		from    netip.Addr
		class   Class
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
	c := NewCensus(testAddresses())
	connection := func(from netip.Addr, class Class, rest time.Duration) Connection {
		return Connection{Opener: from, Answerer: podIP(3), Class: class, Answered: class.Answered, Rest: rest}
	}
	for _, x := range all {
		c.Count(connection(x.from, x.class, x.timeout))
	}
	order := []string{"unanswered", "TIME_WAIT", "idle for an hour", "datagrams of a minute ago", "idle for a minute", "fresh", "fresh datagrams"}
	for n := range len(order) + 2 {
		s := Select[string](c, Judgement{End: map[Holder]int{clientHolder(0): n, clientHolder(9): 5}})
		for _, x := range all {
			s.Offer(connection(x.from, x.class, x.timeout), func() string { return x.name })
		}
		want, got := slices.Clone(order[:min(n, len(order))]), s.Picked()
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

// TestCountingAndEvictionUseBoundedMemory checks that a Census tracks at most maxHolders pod IPs, and that a Selection
// stores only the entries to evict.
func TestCountingAndEvictionUseBoundedMemory(t *testing.T) {
	own := NewAddresses([]netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}, nil, nil)
	c, from := NewCensus(own), addr("10.0.0.0")
	for range maxHolders + 1000 {
		c.Count(Connection{Opener: from, Answerer: from})
		from = from.Next()
	}
	c.Count(Connection{Opener: addr("10.0.0.7"), Answerer: from})
	if len(c.counts) != maxHolders || c.total != maxHolders+1001 || c.counts[Holder{addr("10.0.0.7"), Opens}].total != 2 {
		t.Errorf("got %d owners and %d connections, want %d and %d", len(c.counts), c.total, maxHolders, maxHolders+1001)
	}
	s := Select[string](c, Judgement{End: map[Holder]int{{addr("10.0.0.7"), Opens}: 5}})
	names := 0
	for range 1000 {
		s.Offer(Connection{Opener: addr("10.0.0.7")}, func() string { names++; return fmt.Sprint(names) })
	}
	if len(s.Picked()) != 5 || names != 5 {
		t.Errorf("got %d selected entries and %d keys built, want 5 of each", len(s.Picked()), names)
	}
}

func TestLimitsAndEvictionsDoNotDependOnEntryOrder(t *testing.T) {
	forth, back := newTestCensus(tcpEstablished, 300, 500, 500, 40), NewCensus(testAddresses())
	for n, count := range []int{40, 500, 500, 300} {
		back.addConnections(podIP(3-n), tcpEstablished, count)
	}
	a, b := forth.Judge(1000, Watch{}, testNow), back.Judge(1000, Watch{}, testNow)
	if !slices.Equal(a.Limited, b.Limited) || !maps.Equal(a.End, b.End) {
		t.Errorf("got %v and %v for different orders, want equal results", a, b)
	}
}

func TestConnectionRateIsSplitAmongLimitedPods(t *testing.T) {
	for _, tt := range []struct{ capacity, limited, want int }{{262144, 0, 512}, {262144, 1, 512}, {262144, 4, 128}, {262144, 1000, 1}, {100, 1, 1}} {
		if got := PerSecond(tt.capacity, tt.limited); got != tt.want {
			t.Errorf("%d limited pods, capacity %d: got %d per second, want %d", tt.limited, tt.capacity, got, tt.want)
		}
	}
}

// TestEvictionTreatsOffloadedConnectionsAsActive checks that the remaining timeout of a connection in a flowtable is
// ignored. For offloaded connections the kernel reports either no timeout or one day.
func TestEvictionTreatsOffloadedConnectionsAsActive(t *testing.T) {
	udp := Class{Protocol: 17, Answered: true}
	all := map[string]Connection{
		"offloaded":           {Class: udp, Offloaded: true},
		"offloaded for a day": {Class: udp, Offloaded: true, Rest: 24 * time.Hour},
		"active UDP":          {Class: udp, Rest: 2 * time.Minute},
		"active TCP":          {Class: tcpEstablished, Rest: time.Hour},
		"idle TCP":            {Class: tcpEstablished, Rest: time.Hour - time.Minute},
	}
	census := NewCensus(testAddresses())
	for name, c := range all {
		c.Opener = podIP(0)
		c.Answerer = podIP(1)
		c.Answered = true
		all[name] = c
		census.Count(c)
	}
	s := Select[string](census, Judgement{End: map[Holder]int{clientHolder(0): 1}})
	for name, c := range all {
		s.Offer(c, func() string { return name })
	}
	if got := s.Picked(); len(got) != 1 || got[0] != "idle TCP" {
		t.Errorf("evicted %q, want the idle connection", got)
	}
}
