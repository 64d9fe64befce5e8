package fqdn

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/fqdn/dns"
	"github.com/kithnet/kith/policy/ruleset"
)

// fakeSets is a SetWriter that counts added elements by timeout, and removed elements.
type fakeSets struct {
	addedByTimeout map[time.Duration]int
	removedCount   int
	learnErr       error
}

func (*fakeSets) RemainingTimeouts(string) (map[ruleset.ElementChange]time.Duration, error) {
	return nil, nil
}

func (s *fakeSets) AddWithTimeout(_ context.Context, elements map[ruleset.ElementChange]time.Duration) error {
	if s.learnErr != nil {
		return s.learnErr
	}
	for _, lifetime := range elements {
		s.addedByTimeout[lifetime]++
	}
	return nil
}

func (s *fakeSets) Delete(elements []ruleset.ElementChange) error {
	s.removedCount += len(elements)
	return nil
}

// fakeTap sends the pods of each filter to podUpdates, and closes that channel on Close.
type fakeTap struct{ podUpdates chan []netip.Addr }

func (f *fakeTap) SetFilter(filter dns.CaptureFilter) error { f.podUpdates <- filter.Pods; return nil }
func (f *fakeTap) Run(ctx context.Context) error            { <-ctx.Done(); return nil }
func (f *fakeTap) Close() error                             { close(f.podUpdates); return nil }
func (*fakeTap) CatchUp(context.Context)                    {}

func (*fakeTap) Withhold(map[netip.Addr][]policy.Domain, time.Duration) error { return nil }

// dualStackMonitoredPod returns the argument for Tracker.SetClients that monitors one pod with an IPv4 and an IPv6
// address, whose rules name the given domains.
func dualStackMonitoredPod(domains ...policy.Domain) map[netip.Addr]compile.DNSClient {
	four, six := netip.MustParseAddr("10.244.1.5"), netip.MustParseAddr("fd00:1::5")
	client := compile.DNSClient{Addresses: []netip.Addr{four, six}, Domains: domains}
	return map[netip.Addr]compile.DNSClient{four: client, six: client}
}

// TestTapIsOpenOnlyWhilePodsAreMonitored also checks that an unchanged set of pods does not update the tap.
func TestTapIsOpenOnlyWhilePodsAreMonitored(t *testing.T) {
	opened := make(chan *fakeTap, 8)
	tracker := New(slog.New(slog.DiscardHandler), &fakeSets{}, func(dns.ResponseFunc, func(dns.MissedResponse)) (DNSTap, error) {
		e := &fakeTap{make(chan []netip.Addr, 8)}
		opened <- e
		return e, nil
	})
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- tracker.Run(ctx) }()
	tracker.SetClients(nil)
	select {
	case <-opened:
		t.Error("a tap was opened without monitored pods")
	default:
	}
	for range 2 {
		tracker.SetClients(dualStackMonitoredPod("example.com"))
		filter := <-opened
		if got := <-filter.podUpdates; len(got) != 2 {
			t.Errorf("got monitored IPs %v, want two", got)
		}
		tracker.SetClients(dualStackMonitoredPod("example.com"))
		tracker.SetClients(map[netip.Addr]compile.DNSClient{})
		if got, exists := <-filter.podUpdates; exists {
			t.Errorf("got filter update %v, want the tap to be closed", got)
		}
	}
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// brokenTap is a fakeTap whose SetFilter fails once its channel is full.
type brokenTap struct{ fakeTap }

func (b *brokenTap) Close() error          { return nil }
func (*brokenTap) CatchUp(context.Context) {}

func (*brokenTap) Withhold(map[netip.Addr][]policy.Domain, time.Duration) error { return nil }

func (b *brokenTap) SetFilter(filter dns.CaptureFilter) error {
	select {
	case b.podUpdates <- filter.Pods:
		return nil
	default:
		return errors.New("netlink: no room")
	}
}

// TestTrackerReopensTapAfterFailedUpdate checks that after a filter update fails, the replacement tap receives the full
// filter without another call to Tracker.SetClients.
func TestTrackerReopensTapAfterFailedUpdate(t *testing.T) {
	broken, working := &brokenTap{fakeTap{make(chan []netip.Addr, 1)}}, &fakeTap{make(chan []netip.Addr, 8)}
	taps := make(chan DNSTap, 3)
	taps <- broken // accepts the first filter and rejects the second
	taps <- broken // rejects even its initial filter
	taps <- working
	tracker := New(slog.New(slog.DiscardHandler), &fakeSets{}, func(dns.ResponseFunc, func(dns.MissedResponse)) (DNSTap, error) { return <-taps, nil })
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- tracker.Run(ctx) }()
	pod, other := netip.MustParseAddr("10.244.1.5"), netip.MustParseAddr("10.244.1.6")
	tracker.SetClients(map[netip.Addr]compile.DNSClient{pod: {}})
	for len(broken.podUpdates) == 0 {
		runtime.Gosched()
	}
	both := map[netip.Addr]compile.DNSClient{pod: {}, other: {}}
	tracker.SetClients(both)
	got := <-working.podUpdates
	slices.SortFunc(got, netip.Addr.Compare)
	if d := cmp.Diff([]netip.Addr{pod, other}, got, cmp.Comparer(func(a, b netip.Addr) bool { return a == b })); d != "" {
		t.Errorf("monitored IPs (-want +got)\n%s", d)
	}
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// TestTrackerLearnsOnlyMatchingNamesWithinLimits checks that only names in the pod's rules are learned, with a capped
// TTL plus the grace period, and at most maxEntriesPerPod of them.
func TestTrackerLearnsOnlyMatchingNamesWithinLimits(t *testing.T) {
	p := &fakeSets{addedByTimeout: map[time.Duration]int{}}
	tracker := New(slog.New(slog.DiscardHandler), p, nil)
	tracker.SetClients(dualStackMonitoredPod("*.example.com", "www.example.com"))
	pod := netip.MustParseAddr("10.244.1.5")
	six, four := netip.MustParseAddr("2001:db8::7"), netip.MustParseAddr("203.0.113.7")
	records := []dns.Record{
		{Name: "www.example.com", Address: six, TTL: 30 * time.Second}, {Name: "a.example.com", Address: four, TTL: 1000 * time.Hour},
		{Name: "example.com", Address: four, TTL: time.Second},
	}
	tracker.handleResponse(t.Context(), pod, records)
	tracker.handleResponse(t.Context(), netip.MustParseAddr("10.244.1.6"), records)
	if d := cmp.Diff(map[time.Duration]int{90 * time.Second: 2, 24*time.Hour + time.Minute: 1}, p.addedByTimeout); d != "" {
		t.Errorf("learned (-want +got)\n%s", d)
	}
	resolveMany(t, tracker, pod, manyRecords(0, 2*maxEntriesPerPod))
	resolveMany(t, tracker, pod, manyRecords(0, 10))
	if got := p.addedByTimeout[ttlGrace]; got != maxEntriesPerPod-3+10 {
		t.Errorf("wrote %d elements for a flood and a refresh, want %d", got, maxEntriesPerPod-3+10)
	}
}

// TestLearnedIPsAreRemovedWithPod checks that learned IPs survive a policy change, but are not inherited by the next
// pod with the same IP.
func TestLearnedIPsAreRemovedWithPod(t *testing.T) {
	p := &fakeSets{addedByTimeout: map[time.Duration]int{}}
	tracker := New(slog.New(slog.DiscardHandler), p, nil)
	pod := netip.MustParseAddr("10.244.1.5")
	at := func(name string, domains ...policy.Domain) map[netip.Addr]compile.DNSClient {
		return map[netip.Addr]compile.DNSClient{pod: {Interface: name, Addresses: []netip.Addr{pod}, Domains: domains}}
	}
	records := []dns.Record{{Name: "www.example.com", Address: netip.MustParseAddr("203.0.113.7"), TTL: time.Hour}}
	tracker.SetClients(at("kith1", "www.example.com"))
	for name, c := range map[string]struct {
		next map[netip.Addr]compile.DNSClient
		want int
	}{
		"its policies change": {at("kith1", "www.example.com", "example.org"), 0},
		"another pod":         {at("kith2", "www.example.com"), 1},
		"no pod":              {nil, 1},
	} {
		tracker.SetClients(at("kith1", "www.example.com"))
		tracker.handleResponse(t.Context(), pod, records)
		p.removedCount = 0
		if tracker.SetClients(c.next); p.removedCount != c.want {
			t.Errorf("%s: removed %d elements, want %d", name, p.removedCount, c.want)
		}
	}
}

// lineCounter is an io.Writer that counts log lines.
type lineCounter int

func (c *lineCounter) Write(p []byte) (int, error) { *c++; return len(p), nil }

// manyRecords returns n records for one name, with consecutive IPs from index start.
func manyRecords(start, n int) []dns.Record {
	out := make([]dns.Record, n)
	for i := range out {
		at := start + i
		out[i] = dns.Record{Name: "x.example.com", Address: netip.AddrFrom4([4]byte{203, byte(at >> 16), byte(at >> 8), byte(at)})}
	}
	return out
}

// resolveMany delivers records to a pod in responses of a realistic size.
func resolveMany(t *testing.T, tracker *Tracker, pod netip.Addr, records []dns.Record) {
	for response := range slices.Chunk(records, 250) {
		tracker.handleResponse(t.Context(), pod, response)
	}
}

// TestFullCacheRateLimitsWarningsAndExpiryScans checks that a pod at its entry limit causes at most one warning per
// minute, and that its cache is not scanned for expired entries before any can have expired. After expiry, the pod
// learns IPs again.
func TestFullCacheRateLimitsWarningsAndExpiryScans(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, logged := &fakeSets{addedByTimeout: map[time.Duration]int{}}, lineCounter(0)
		tracker := New(slog.New(slog.NewTextHandler(&logged, nil)), p, nil)
		tracker.SetClients(dualStackMonitoredPod("*.example.com"))
		pod := netip.MustParseAddr("10.244.1.5")
		resolveMany(t, tracker, pod, manyRecords(0, maxEntriesPerPod-1))
		unseen := compiletest.AnswerElement("*.example.com", pod, pod)
		for _, known := range tracker.podCaches {
			// plant an expired entry: if it disappears, the cache was scanned
			known.entries[unseen] = cacheEntry{expiresAt: time.Now().Add(-time.Hour)}
		}
		for i := range 100 {
			tracker.handleResponse(t.Context(), pod, manyRecords(maxEntriesPerPod+75*i, 75))
		}
		if got := p.addedByTimeout[ttlGrace]; got != maxEntriesPerPod-1 || logged != 1 {
			t.Errorf("flood: got %d elements and %d log lines, want %d and 1", got, logged, maxEntriesPerPod-1)
		}
		time.Sleep(ttlGrace)
		tracker.handleResponse(t.Context(), pod, manyRecords(maxEntriesPerPod, 75))
		if logged != 2 {
			t.Errorf("%d lines logged after a minute, want 2", logged)
		}
		for _, known := range tracker.podCaches {
			if _, there := known.entries[unseen]; !there {
				t.Error("scanned for expired entries before any could have expired")
			}
		}
		time.Sleep(time.Nanosecond)
		tracker.handleResponse(t.Context(), pod, manyRecords(maxEntriesPerPod, 75))
		if got := p.addedByTimeout[ttlGrace]; got != maxEntriesPerPod-1+75 {
			t.Errorf("after expiry: got %d elements in total, want %d", got, maxEntriesPerPod-1+75)
		}
	})
}

// TestLongestTTLWins checks that a record with a shorter TTL never shortens an IP's lifetime, even if the record is for
// another name, arrives over the other IP family, or follows a failed write.
func TestLongestTTLWins(t *testing.T) {
	four, six := netip.MustParseAddr("10.244.1.5"), netip.MustParseAddr("fd00:1::5")
	long := dns.Record{Name: "a.example.com", Address: netip.MustParseAddr("203.0.113.7"), TTL: 5 * time.Minute}
	short := dns.Record{Name: "b.example.com", Address: long.Address, TTL: 5 * time.Second}
	type response struct {
		to      netip.Addr
		records []dns.Record
	}
	for name, c := range map[string]struct {
		responses    []response
		failedWrites int // number of initial writes that fail
		want         map[time.Duration]int
	}{
		"shorter TTL second":        {[]response{{four, []dns.Record{long}}, {four, []dns.Record{short}}}, 0, map[time.Duration]int{6 * time.Minute: 1}},
		"same TTL later":            {[]response{{four, []dns.Record{long}}, {four, []dns.Record{long}}}, 0, map[time.Duration]int{6 * time.Minute: 2}},
		"longer TTL second":         {[]response{{four, []dns.Record{short}}, {four, []dns.Record{long}}}, 0, map[time.Duration]int{65 * time.Second: 1, 6 * time.Minute: 1}},
		"over IPv6":                 {[]response{{four, []dns.Record{long}}, {six, []dns.Record{short}}}, 0, map[time.Duration]int{6 * time.Minute: 1}},
		"both TTLs in one response": {[]response{{four, []dns.Record{short, long, short}}}, 0, map[time.Duration]int{6 * time.Minute: 1}},
		"first write fails":         {[]response{{four, []dns.Record{long}}, {four, []dns.Record{short}}}, 1, map[time.Duration]int{6*time.Minute - time.Second: 1}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := &fakeSets{addedByTimeout: map[time.Duration]int{}}
				tracker := New(slog.New(slog.DiscardHandler), p, nil)
				tracker.SetClients(dualStackMonitoredPod("*.example.com"))
				for i, a := range c.responses {
					if p.learnErr = nil; i < c.failedWrites {
						p.learnErr = errors.New("no room")
					}
					tracker.handleResponse(t.Context(), a.to, a.records)
					time.Sleep(time.Second)
				}
				if d := cmp.Diff(c.want, p.addedByTimeout); d != "" {
					t.Errorf("learned (-want +got)\n%s", d)
				}
			})
		})
	}
}

// TestRestoreRewritesUnexpiredElements checks that Restore writes the remaining lifetimes, and only for lost sets that
// the pod's rules still use.
func TestRestoreRewritesUnexpiredElements(t *testing.T) {
	pod := netip.MustParseAddr("10.244.1.5")
	record := func(name policy.Domain, last byte, ttl time.Duration) dns.Record {
		return dns.Record{Name: name, Address: netip.AddrFrom4([4]byte{203, 0, 113, last}), TTL: ttl}
	}
	all := []dns.Record{record("a.example", 1, time.Hour), record("b.example", 2, time.Minute), record("c.example", 3, time.Hour), record("a.example", 4, 0)}
	setOfA := compiletest.AnswerElement("a.example", pod, pod).Set
	for name, c := range map[string]struct {
		lost            func(string) bool
		want            map[time.Duration]int
		wantLaterWrites int // elements written when shorter records arrive after the restore
	}{
		"all":     {func(string) bool { return true }, map[time.Duration]int{time.Hour: 1, time.Minute: 1}, 1},
		"one":     {func(set string) bool { return set == setOfA }, map[time.Duration]int{time.Hour: 1}, 0},
		"another": {func(set string) bool { return set == "dns4_d.example" }, map[time.Duration]int{}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := &fakeSets{addedByTimeout: map[time.Duration]int{}}
				tracker := New(slog.New(slog.DiscardHandler), p, nil)
				tracker.SetClients(dualStackMonitoredPod("a.example", "b.example", "c.example"))
				tracker.handleResponse(t.Context(), pod, all)
				tracker.SetClients(dualStackMonitoredPod("a.example", "b.example"))
				time.Sleep(ttlGrace)
				clear(p.addedByTimeout)
				tracker.Restore(t.Context(), c.lost)
				if d := cmp.Diff(c.want, p.addedByTimeout); d != "" {
					t.Errorf("learned again (-want +got)\n%s", d)
				}
				clear(p.addedByTimeout)
				tracker.SetClients(dualStackMonitoredPod("a.example", "b.example", "c.example"))
				old := []dns.Record{record("a.example", 1, time.Minute), record("b.example", 2, 0), record("c.example", 3, time.Minute)}
				tracker.handleResponse(t.Context(), pod, old)
				want := c.wantLaterWrites + 1 // the regained domain also gets an element for open connections
				if got := p.addedByTimeout[time.Hour]; got != want || len(p.addedByTimeout) > 1 {
					t.Errorf("after shorter records: got writes %v, want %d", p.addedByTimeout, want)
				}
			})
		})
	}
}
