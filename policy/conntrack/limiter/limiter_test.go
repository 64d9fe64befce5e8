package limiter

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/conntrack"
)

// fakeTable is an in-memory conntrack table.
type fakeTable struct {
	entries      []conntrack.Connection
	capacity     int
	err          error
	scans        int
	deletedCount int
}

func (f *fakeTable) Usage() (int, int, error) { return len(f.entries), f.capacity, f.err }

func (f *fakeTable) Each(do func(conntrack.Connection, func() conntrack.EntryKey)) error {
	f.scans++
	for _, c := range f.entries {
		do(c, func() conntrack.EntryKey { return conntrack.EntryKey{} })
	}
	return nil
}

func (f *fakeTable) Delete(names []conntrack.EntryKey) (int, error) {
	f.deletedCount += len(names)
	f.entries = f.entries[len(names):]
	return len(names), nil
}

func (f *fakeTable) LocalIPs() ([]netip.Addr, error) {
	return []netip.Addr{netip.MustParseAddr("192.0.2.1")}, nil
}

func (f *fakeTable) addConnections(count int, from, to string) {
	for range count {
		f.entries = append(f.entries, conntrack.Connection{
			ClientIP: netip.MustParseAddr(from), ServerIP: netip.MustParseAddr(to), SeenReply: true,
			Class: conntrack.TimeoutClass{Protocol: 6, State: 3, SeenReply: true}, Timeout: time.Hour,
		})
	}
}

func (f *fakeTable) DeleteByIP([]netip.Addr) error { return f.err }

// fakeRules records the most recent rate limits.
type fakeRules struct {
	limits             []compile.RateLimit
	limitErr, resetErr error
	resetProbes        int // number of calls to CanReset
}

func (r *fakeRules) SetLimits(all []compile.RateLimit) { r.limits = all }
func (r *fakeRules) CheckRateLimits() error            { return r.limitErr }
func (r *fakeRules) CheckTCPReset() error              { r.resetProbes++; return r.resetErr }

// newTestLimiter returns a Limiter for m with a capacity of 1,000 entries, together with its fake rules and its log.
func newTestLimiter(m *fakeTable) (k *Limiter, rules *fakeRules, log *bytes.Buffer) {
	rules, log = new(fakeRules), new(bytes.Buffer)
	m.capacity = 1000
	here := []cni.Attachment{{Pod: cni.Pod{Namespace: "shop", Name: "greedy"}, Addresses: kithtest.Addrs("10.244.1.5")}}
	k = New(slog.New(slog.NewTextHandler(log, nil)), m, rules, func() []cni.Attachment { return here })
	k.SetNetwork(compile.Network{Node: "own", Nodes: []policy.Node{
		{Name: "own", PodCIDRs: kithtest.Prefixes("10.244.1.0/24")}, {Name: "two", PodCIDRs: kithtest.Prefixes("10.244.2.0/24")},
	}})
	return k, rules, log
}

func mustSucceed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// TestGreedyPodIsLimitedUntilUsageDrops checks that a pod above its share is rate-limited, loses its excess entries and
// is reported, until usage falls.
func TestGreedyPodIsLimitedUntilUsageDrops(t *testing.T) {
	m, now := &fakeTable{}, time.Now()
	k, rules, log := newTestLimiter(m)
	m.addConnections(800, "10.244.1.5", "203.0.113.1")
	mustSucceed(t, k.Step(now))
	if m.scans+m.deletedCount > 0 || len(agentapi.ProblemTexts(k.Problems())) > 0 {
		t.Fatalf("at HighWater: got %d scans, %d evictions and problems %q, want none", m.scans, m.deletedCount, agentapi.ProblemTexts(k.Problems()))
	}
	m.addConnections(50, "10.244.2.9", "10.244.1.6")
	mustSucceed(t, k.Step(now))
	want := []compile.RateLimit{{Address: netip.MustParseAddr("10.244.1.5"), PerSecond: 1}}
	if fmt.Sprint(rules.limits) != fmt.Sprint(want) || m.deletedCount != 150 {
		t.Errorf("limited %v, want %v; %d deleted", rules.limits, want, m.deletedCount)
	}
	if all := agentapi.ProblemTexts(k.Problems()); len(all) != 1 || !strings.HasPrefix(all[0], "pod shop/greedy (10.244.1.5) opened 800 of the 1000 connections") {
		t.Errorf("unexpected problems: %q", all)
	}
	walks := m.scans
	for range 10 {
		mustSucceed(t, k.Step(now.Add(time.Hour)))
	}
	if m.scans != walks || strings.Count(log.String(), "pod exceeds its share") != 1 {
		t.Errorf("got %d more scans, want none and one warning; log:\n%s", m.scans-walks, log)
	}
	m.entries = m.entries[:500]
	mustSucceed(t, k.Step(now.Add(time.Hour)))
	if len(rules.limits)+len(agentapi.ProblemTexts(k.Problems())) > 0 {
		t.Errorf("after usage dropped: got limits %v and problems %q, want none", rules.limits, agentapi.ProblemTexts(k.Problems()))
	}
}

// TestLimitIsRemovedWithItsPod checks that the limit on a deleted pod's IP is removed while table usage is still high.
func TestLimitIsRemovedWithItsPod(t *testing.T) {
	m, now := &fakeTable{}, time.Now()
	k, rules, _ := newTestLimiter(m)
	m.addConnections(450, "10.244.1.5", "203.0.113.1")
	m.addConnections(450, "10.244.1.7", "203.0.113.1")
	mustSucceed(t, k.Step(now))
	if len(rules.limits) != 2 {
		t.Fatalf("got limits %v, want two", rules.limits)
	}
	mustSucceed(t, k.DeleteConnections(t.Context(), kithtest.Addrs("10.244.1.5")))
	mustSucceed(t, k.Step(now.Add(time.Second)))
	if len(rules.limits) != 1 || rules.limits[0].Address != netip.MustParseAddr("10.244.1.7") {
		t.Errorf("got limits %v, want only 10.244.1.7", rules.limits)
	}
}

// TestNoPodIsLimitedWhenNodeFillsTable checks that no pod is limited if none exceeds its share, and that the reported
// problem advises raising nf_conntrack_max.
func TestNoPodIsLimitedWhenNodeFillsTable(t *testing.T) {
	m, now := &fakeTable{}, time.Now()
	k, rules, _ := newTestLimiter(m)
	m.addConnections(900, "192.0.2.1", "10.244.1.5")
	m.addConnections(20, "203.0.113.1", "10.244.2.6")
	for n := range 29 {
		mustSucceed(t, k.Step(now.Add(time.Duration(n)*time.Second)))
	}
	if m.scans != 1 || len(rules.limits)+m.deletedCount > 0 {
		t.Errorf("got %d scans, limits %v and %d evictions, want one scan and nothing else", m.scans, rules.limits, m.deletedCount)
	}
	if all := agentapi.ProblemTexts(k.Problems()); len(all) != 1 || !strings.Contains(all[0], "raise net.netfilter.nf_conntrack_max") {
		t.Errorf("unexpected problems: %q", all)
	}
	m.entries = m.entries[:10]
	mustSucceed(t, k.Step(now))
	if all := agentapi.ProblemTexts(k.Problems()); len(all) > 0 {
		t.Errorf("after usage dropped: got problems %q, want none", all)
	}
}

// TestExternalConnectionsAreChargedToServerPod checks that the server pod is limited and reported for connections from
// outside the cluster.
func TestExternalConnectionsAreChargedToServerPod(t *testing.T) {
	m := &fakeTable{}
	k, rules, _ := newTestLimiter(m)
	m.addConnections(900, "203.0.113.1", "10.244.2.6")
	mustSucceed(t, k.Step(time.Now()))
	if len(rules.limits) != 1 || rules.limits[0].Side != compile.ServerSide || m.deletedCount != 200 {
		t.Errorf("unexpected limits %v or evictions (got %d, want 200)", rules.limits, m.deletedCount)
	}
	if all := agentapi.ProblemTexts(k.Problems()); len(all) != 1 || !strings.HasPrefix(all[0], "pod 10.244.2.6 on another node serves 900") {
		t.Errorf("unexpected problems: %q", all)
	}
}

// TestEntriesAreEvictedWithoutKernelRateLimitSupport checks that no rate limit is written if the kernel lacks support,
// because an unsupported rule would fail the whole nftables transaction. Entries are still evicted, and a problem names
// the missing module.
func TestEntriesAreEvictedWithoutKernelRateLimitSupport(t *testing.T) {
	m := &fakeTable{}
	k, rules, _ := newTestLimiter(m)
	rules.limitErr = errors.New("no module nft_limit")
	m.addConnections(900, "10.244.1.5", "203.0.113.1")
	mustSucceed(t, k.Step(time.Now()))
	if len(rules.limits) > 0 || m.deletedCount != 200 {
		t.Errorf("unexpected limits %v or evictions (got %d, want 200)", rules.limits, m.deletedCount)
	}
	if all := agentapi.ProblemTexts(k.Problems()); len(all) != 2 || !strings.Contains(all[1], "no module nft_limit") {
		t.Errorf("unexpected problems: %q", all)
	}
}

func TestFullTableIsReportedOnlyAtCapacity(t *testing.T) {
	m := &fakeTable{entries: make([]conntrack.Connection, 999)}
	k, _, _ := newTestLimiter(m)
	if full := k.FullTableMessages(); full != nil {
		t.Errorf("one entry below capacity: Full = %q, want nil", full)
	}
	m.entries = append(m.entries, conntrack.Connection{})
	if full := k.FullTableMessages(); len(full) != 1 || !strings.Contains(full[0], "it has 1000 of 1000 entries, and new connections are dropped") {
		t.Errorf("at capacity: Full = %q, want one message", full)
	}
	m.err = errors.New("injected")
	if full := k.FullTableMessages(); full != nil {
		t.Errorf("with a read error: Full = %q, want nil", full)
	}
}

// TestMissingResetSupportIsProbedOnceAndReported checks that CanReset caches its result and that a problem names the
// missing module.
func TestMissingResetSupportIsProbedOnceAndReported(t *testing.T) {
	k, rules, _ := newTestLimiter(&fakeTable{})
	rules.resetErr = errors.New("no module nft_reject_inet")
	for range 2 {
		if k.CanReset() {
			t.Error("CanReset = true, want false")
		}
	}
	if rules.resetProbes != 1 {
		t.Errorf("probed the kernel %d times, want once", rules.resetProbes)
	}
	if all := agentapi.ProblemTexts(k.Problems()); len(all) != 1 || !strings.Contains(all[0], "no module nft_reject_inet") {
		t.Errorf("unexpected problems: %q", all)
	}
}

// TestTableReadErrorIsLoggedOnce also checks that conntrack.ErrUnavailable is not logged.
func TestTableReadErrorIsLoggedOnce(t *testing.T) {
	m := &fakeTable{err: errors.New("injected")}
	k, _, log := newTestLimiter(m)
	for range 3 {
		k.logError(k.Step(time.Now()))
	}
	if n := strings.Count(log.String(), "injected"); n != 1 {
		t.Errorf("logged %d times, want once", n)
	}
	log.Reset()
	m.err = conntrack.ErrUnavailable
	k.logError(k.Step(time.Now()))
	if log.Len() > 0 {
		t.Errorf("got log %q, want none", log)
	}
}

// TestPodCleanupToleratesOnlyMissingConntrackTable checks that Limiter.DeleteConnections succeeds, with one warning, if
// the kernel does not expose its conntrack table, and that it returns any other error.
func TestPodCleanupToleratesOnlyMissingConntrackTable(t *testing.T) {
	m := &fakeTable{err: conntrack.ErrUnavailable}
	k, _, log := newTestLimiter(m)
	for range 3 {
		mustSucceed(t, k.DeleteConnections(t.Context(), kithtest.Addrs("10.244.1.5")))
	}
	if n := strings.Count(log.String(), "nf_conntrack_netlink"); n != 1 {
		t.Errorf("logged %d times, want once", n)
	}
	m.err = errors.New("injected")
	if err := k.DeleteConnections(t.Context(), kithtest.Addrs("10.244.1.5")); !errors.Is(err, m.err) {
		t.Errorf("got error %v, want %v", err, m.err)
	}
}
