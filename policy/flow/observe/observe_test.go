package observe

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/flow"
)

// newShopCompiler returns a compiler with two pods on two nodes. A NetworkPolicy isolates data/db-0 for ingress, and a
// ClusterNetworkPolicy denies egress to 192.0.2.0/24.
func newShopCompiler() *compile.Compiler {
	outside := policy.IPBlock{CIDR: netip.MustParsePrefix("192.0.2.0/24")}
	return compiletest.CompilerOf(compiletest.Input{
		Namespaces: []identity.Namespace{{Name: "shop"}, {Name: "data"}},
		Pods: []identity.Pod{
			{Namespace: "shop", Name: "web-6f9c7-abcde", Labels: map[string]string{"app": "web", "pod-template-hash": "6f9c7"}, Addresses: kithtest.Addrs("10.244.1.5")},
			{Namespace: "data", Name: "db-0", Labels: map[string]string{"app": "db"}, Addresses: kithtest.Addrs("10.244.2.7")},
		},
		Policies: []policy.Policy{
			{Namespace: "data", Name: "default-deny", Subject: labels.Everything(), Ingress: &policy.Rules{}},
			{Tier: policy.Admin, Name: "no-outside", Namespaces: labels.Everything(), Subject: labels.Everything(), Egress: &policy.Rules{
				{Action: policy.Deny, Peers: []policy.Peer{{Block: &outside}}, AllPorts: true},
			}},
		},
		Network: compile.Network{Node: "two", Nodes: []policy.Node{
			{Name: "one", PodCIDRs: kithtest.Prefixes("10.244.1.0/24"), Addresses: kithtest.Addrs("172.18.0.1")},
			{Name: "two", PodCIDRs: kithtest.Prefixes("10.244.2.0/24"), Addresses: kithtest.Addrs("172.18.0.2")},
		}},
	})
}

func deniedPacket(direction flow.Direction, source, destination string) flow.KernelEvent {
	return flow.KernelEvent{At: time.Now(), Direction: direction, Connection: flow.Connection{
		Protocol: 6, Source: netip.MustParseAddrPort(source), Destination: netip.MustParseAddrPort(destination),
	}}
}

// fakeNFLOG feeds denied packets to an Observer. Sending nil makes its listener fail.
type fakeNFLOG chan func(handle func([]flow.KernelEvent, uint64))

func (n fakeNFLOG) listen(ctx context.Context, handle func([]flow.KernelEvent, uint64)) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case deliver := <-n:
			if deliver == nil {
				return errors.New("the socket broke")
			}
			deliver(handle)
		}
	}
}

func (n fakeNFLOG) sendDenied(all ...flow.KernelEvent) {
	n <- func(handle func([]flow.KernelEvent, uint64)) { handle(all, 0) }
}

func startObserver(t *testing.T, c *compile.Compiler) (*Observer, fakeNFLOG) {
	t.Helper()
	k := make(fakeNFLOG)
	o := New(Options{
		Log: slog.New(slog.DiscardHandler), Node: "two", Memory: 16 << 20, CheckLogging: func() error { return nil }, ReadDenied: k.listen,
		WithCompiler: func(_ context.Context, query func(*compile.Compiler)) error { query(c); return nil },
	})
	go func() {
		if err := o.Run(t.Context()); err != nil {
			t.Error(err)
		}
	}()
	return o, k
}

// readRecordsAsText returns the records that match q as text, one per line, without timestamps.
func readRecordsAsText(t *testing.T, o *Observer, q flow.Query) string {
	t.Helper()
	var out []string
	err := o.Read(t.Context(), q, func(records []flow.Record) error {
		for _, r := range records {
			out = append(out, r.String()[len(flow.TimeLayout)+2:])
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return strings.Join(out, "\n")
}

// TestDenialIsAttributedToDecidingPolicy covers a NetworkPolicy, a ClusterNetworkPolicy, a denial that the current
// policies would allow, and a deleted pod.
func TestDenialIsAttributedToDecidingPolicy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o, k := startObserver(t, newShopCompiler())
		k.sendDenied(
			deniedPacket(flow.Ingress, "10.244.1.5:4000", "10.244.2.7:5432"), deniedPacket(flow.Egress, "10.244.2.7:4000", "192.0.2.9:443"),
			deniedPacket(flow.Ingress, "172.18.0.1:4000", "10.244.2.7:5432"), deniedPacket(flow.Egress, "10.244.2.7:4000", "10.244.1.5:80"),
			deniedPacket(flow.Ingress, "192.0.2.9:4000", "10.244.2.99:80"),
		)
		time.Sleep(time.Second)
		want := `shop/web-6f9c7-abcde → data/db-0:5432 TCP  denied at ingress: no rule of data/default-deny allows it
data/db-0 → 192.0.2.9:443 TCP  denied at egress by no-outside
node one → data/db-0:5432 TCP  denied at ingress: no rule of data/default-deny allows it
data/db-0 → shop/web-6f9c7-abcde:80 TCP  denied at egress, allowed by the current policies
192.0.2.9 → 10.244.2.99:80 TCP  denied at ingress; one end is a pod IP without a known pod`
		if got := readRecordsAsText(t, o, flow.Query{}); got != want {
			t.Errorf("got\n%s\nwant\n%s", got, want)
		}
		if got := readRecordsAsText(t, o, flow.Query{Last: 1, Filter: flow.Filter{Workload: "Deployment/web", Policy: "default-deny"}}); got != strings.Split(want, "\n")[0] {
			t.Errorf("filtered by workload and policy: got %q, want only the first record", got)
		}
	})
}

// TestAuditVerdictIsRecordedAndCounted checks flows whose verdict would change if the policies in audit mode were
// enforced.
func TestAuditVerdictIsRecordedAndCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newShopCompiler()
		web := policy.Peer{Namespaces: labels.Everything(), Pods: labels.SelectorFromSet(labels.Set{"app": "web"})}
		c.PutPolicy(policy.Policy{Mode: policy.Audit, Namespace: "data", Name: "db", Subject: labels.Everything(), Ingress: &policy.Rules{{Peers: []policy.Peer{web}, AllPorts: true}}})
		o, k := startObserver(t, c)
		k.sendDenied(deniedPacket(flow.Ingress, "10.244.1.5:4000", "10.244.2.7:5432"), deniedPacket(flow.Ingress, "10.244.1.5:4001", "10.244.2.7:5432"), deniedPacket(flow.Ingress, "192.0.2.9:4000", "10.244.2.7:5432"))
		time.Sleep(time.Second)
		want := `shop/web-6f9c7-abcde → data/db-0:5432 TCP  denied at ingress: no rule of data/default-deny allows it; audit: would be allowed by data/db`
		if got := readRecordsAsText(t, o, flow.Query{Last: 1, Filter: flow.Filter{Audit: true}}); got != want {
			t.Errorf("got\n%s\nwant\n%s", got, want)
		}
		if got := readRecordsAsText(t, o, flow.Query{Filter: flow.Filter{Not: true, From: []string{"shop"}}}); strings.Contains(got, "audit") || !strings.HasPrefix(got, "192.0.2.9") {
			t.Errorf("inverted filter: got %q, want only the external client, without an audit verdict", got)
		}
		if denied, allowed := o.AuditCounts(); denied != 0 || allowed != 2 {
			t.Errorf("would have denied %d and allowed %d, want 0 and 2", denied, allowed)
		}
	})
}

func TestDenialByPendingLabelsNamesItsPolicy(t *testing.T) {
	c, quarantined := newShopCompiler(), labels.Set{"quarantined": "true"}
	c.PutPolicy(policy.Policy{Namespace: "data", Name: "quarantine", Subject: quarantined.AsSelector(), Egress: &policy.Rules{}})
	c.PutPod(identity.Pod{Namespace: "data", Name: "db-0", Addresses: kithtest.Addrs("10.244.2.7"), PendingLabels: new(identity.MakeLabels(quarantined))})
	e := deniedPacket(flow.Egress, "10.244.2.7:4000", "10.244.1.5:443")
	r := newRecordBuilder(Options{Node: "two"}).build(flow.Denied, e, c.ClusterSubset(e.Source.Addr(), e.Destination.Addr()))
	if r.Decision == nil || fmt.Sprint(r.Decision.IsolatedBy) != "[data/quarantine]" {
		t.Errorf("got the reason %+v, want isolation by data/quarantine", r.Decision)
	}
}

// TestRecordHasDomainOnlyForExternalEgress checks that the resolved name is set only for egress to an IP outside the
// cluster.
func TestRecordHasDomainOnlyForExternalEgress(t *testing.T) {
	e := newRecordBuilder(Options{Node: "two", NamesOf: func(pod, address netip.Addr, _ time.Time) flow.Endpoint {
		return flow.Endpoint{Domain: fmt.Sprintf("%s.%s", address, pod)}
	}})
	for _, tt := range []struct {
		flow.KernelEvent
		want string
	}{
		{deniedPacket(flow.Egress, "10.244.2.7:4000", "192.0.2.9:443"), "192.0.2.9.10.244.2.7"},
		{deniedPacket(flow.Egress, "10.244.2.7:4000", "10.244.1.5:443"), ""},
		{deniedPacket(flow.Ingress, "192.0.2.9:443", "10.244.2.7:5432"), ""},
	} {
		if r := e.build(flow.Denied, tt.KernelEvent, newShopCompiler().ClusterSubset(tt.Source.Addr(), tt.Destination.Addr())); r.Destination.Domain != tt.want || r.Source.Domain != "" {
			t.Errorf("%s: the name is %q, want %q", r, r.Destination.Domain, tt.want)
		}
	}
}

// TestFloodOfDenialsIsLimitedAndCounted checks that distinct flows beyond the batch limit are reported as lost, and
// that duplicates of one flow count only once toward the limit.
func TestFloodOfDenialsIsLimitedAndCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o, k := startObserver(t, newShopCompiler())
		var flood []flow.KernelEvent
		for i := range 10 * maxDeniedPerBatch {
			flood = append(flood, deniedPacket(flow.Ingress, "10.244.1.5:4000", fmt.Sprintf("10.244.2.7:%d", i+1)))
		}
		k <- func(handle func([]flow.KernelEvent, uint64)) { handle(flood, 7) }
		time.Sleep(time.Second)
		got := strings.Split(readRecordsAsText(t, o, flow.Query{}), "\n")
		if len(got) != maxDeniedPerBatch+2 || !strings.HasPrefix(got[maxDeniedPerBatch+1], fmt.Sprintf("two: %d records of denied traffic are missing: the limit", 9*maxDeniedPerBatch)) || !strings.HasPrefix(got[maxDeniedPerBatch], "two: 7 records of denied traffic are missing: the agent") {
			t.Errorf("got %d records ending in %q, want %d ending in two loss records", len(got), got[len(got)-2:], maxDeniedPerBatch+2)
		}
		for i := range 5 * maxDeniedPerBatch {
			k.sendDenied(deniedPacket(flow.Ingress, fmt.Sprintf("10.244.1.5:%d", i+1), "10.244.2.7:8080"))
		}
		time.Sleep(time.Second)
		if got := readRecordsAsText(t, o, flow.Query{Last: 1}); !strings.HasSuffix(got, fmt.Sprintf("×%d", 5*maxDeniedPerBatch-1)) {
			t.Errorf("got %q, want the duplicates merged into one count", got)
		}
	})
}

// TestSlowReaderIsNotifiedOfMissedRecords blocks a reader, and checks that the records it receives plus the records
// reported as lost equal the records produced.
func TestSlowReaderIsNotifiedOfMissedRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o, k := startObserver(t, newShopCompiler())
		o.denied.ring = flow.NewRing(3 << 20) // small enough to overflow
		k.sendDenied(deniedPacket(flow.Ingress, "10.244.1.5:4000", "10.244.2.7:79"))
		time.Sleep(time.Second)
		ctx, cancel := context.WithCancel(t.Context())
		var seen, missed uint64
		wait := make(chan struct{})
		ended := make(chan error)
		go func() {
			ended <- o.Read(ctx, flow.Query{Follow: true}, func(records []flow.Record) error {
				for _, r := range records {
					seen, missed = seen+r.Count, missed+r.Lost
				}
				if len(records) > 0 {
					<-wait
				}
				return nil
			})
		}()
		synctest.Wait()
		const batches = 40
		for i := range batches {
			var records []flow.KernelEvent
			for j := range maxDeniedPerBatch {
				records = append(records, deniedPacket(flow.Ingress, "10.244.1.5:4000", fmt.Sprintf("10.244.2.7:%d", 1000+i*maxDeniedPerBatch+j)))
			}
			k.sendDenied(records...)
			time.Sleep(time.Second)
		}
		close(wait)
		time.Sleep(time.Second)
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
		if seen+missed != batches*maxDeniedPerBatch || missed == 0 || seen < 2*maxDeniedPerBatch {
			t.Errorf("got %d records and %d lost, want some of each and %d in total", seen, missed, batches*maxDeniedPerBatch)
		}
	})
}

// TestAllowedConnectionIsRecordedWithRuleAndStats checks the allowing rule and the final statistics of a connection,
// and that connections from the node to its pods are not recorded.
func TestAllowedConnectionIsRecordedWithRuleAndStats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newShopCompiler()
		web := policy.Peer{Namespaces: labels.Everything(), Pods: labels.SelectorFromSet(labels.Set{"app": "web"})}
		c.PutPolicy(policy.Policy{Namespace: "data", Name: "db", Subject: labels.Everything(), Ingress: &policy.Rules{{Peers: []policy.Peer{web}, AllPorts: true}}})
		events := make(chan []flow.ConntrackEvent)
		o := New(Options{
			Log: slog.New(slog.DiscardHandler), Node: "two", Memory: 16 << 20, CheckLogging: func() error { return nil }, ReadDenied: make(fakeNFLOG).listen,
			WithCompiler: func(_ context.Context, query func(*compile.Compiler)) error { query(c); return nil },
			WatchConnections: func(ctx context.Context, handle func([]flow.ConntrackEvent, uint64)) error {
				for {
					select {
					case <-ctx.Done():
						return nil
					case all := <-events:
						handle(all, uint64(max(0, 1-len(all))))
					}
				}
			},
		})
		o.SetNetwork(compile.Network{Nodes: c.ClusterSubset().Nodes})
		go func() { _ = o.Run(t.Context()) }()
		begins := func(source, destination string) flow.ConntrackEvent {
			return flow.ConntrackEvent{At: time.Now(), Connection: deniedPacket("", source, destination).Connection}
		}
		first, short := begins("10.244.1.5:4000", "10.244.2.7:5432"), begins("10.244.2.7:4001", "10.244.1.5:80")
		unanswered := short
		unanswered.At, unanswered.FinalStats = short.At.Add(time.Millisecond), &flow.FinalStats{}
		events <- []flow.ConntrackEvent{first, short, unanswered, begins("172.18.0.2:4000", "10.244.2.7:80"), begins("10.244.1.5:1", "10.244.1.6:1")}
		time.Sleep(time.Second)
		want := `shop/web-6f9c7-abcde → data/db-0:5432 TCP  allowed at ingress by data/db
data/db-0 → shop/web-6f9c7-abcde:80 TCP  allowed at egress, no reply`
		if got := readRecordsAsText(t, o, flow.Query{}); got != want {
			t.Errorf("got\n%s\nwant\n%s", got, want)
		}
		first.At, first.FinalStats = first.At.Add(time.Minute), &flow.FinalStats{Answered: true, Packets: 9, Bytes: 900}
		events <- []flow.ConntrackEvent{first}
		events <- nil
		time.Sleep(time.Second)
		var wide []string
		_ = o.Read(t.Context(), flow.Query{}, func(records []flow.Record) error {
			for _, r := range records {
				wide = append(wide, r.Wide())
			}
			return nil
		})
		if text := strings.Join(wide, "\n"); !strings.Contains(text, "; for 1m0s; 9 packets, 900 bytes; ingress rule 0 of data/db; ") || !strings.Contains(text, "1 records of allowed traffic are missing") {
			t.Error(text)
		}
		if got := readRecordsAsText(t, o, flow.Query{Filter: flow.Filter{Verdict: flow.Denied}}); got != "" {
			t.Errorf("got denied records %q, want none", got)
		}
	})
}

// TestRecordingFailureIsReportedAndRetried covers a failed listener, a kernel without support, and disabled recording.
func TestRecordingFailureIsReportedAndRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o, k := startObserver(t, newShopCompiler())
		k <- nil
		synctest.Wait()
		if got := o.Problems(); len(got) != 1 || got[0].Code != "FlowRecordingFailed" || got[0].Detail != "the socket broke" {
			t.Errorf("unexpected problems: %q", got)
		}
		k.sendDenied(deniedPacket(flow.Ingress, "10.244.1.5:4000", "10.244.2.7:5432"))
		time.Sleep(time.Second)
		if got := agentapi.ProblemTexts(o.Problems()); len(got) > 0 || readRecordsAsText(t, o, flow.Query{}) == "" {
			t.Errorf("unexpected problems: %q", got)
		}
	})
	missing := func() error { return errors.New("no module") }
	unable := New(Options{Log: slog.New(slog.DiscardHandler), Memory: 8 << 20, CheckLogging: missing})
	off := New(Options{CheckLogging: missing})
	if unable.IsRecording() || len(agentapi.ProblemTexts(unable.Problems())) != 1 || off.IsRecording() || len(agentapi.ProblemTexts(off.Problems())) != 0 {
		t.Errorf("got problems %q without kernel support and %q when disabled, want one and none", agentapi.ProblemTexts(unable.Problems()), agentapi.ProblemTexts(off.Problems()))
	}
	if err := errors.Join(unable.Run(t.Context()), off.Run(t.Context())); err != nil {
		t.Error(err)
	}
	for _, o := range []*Observer{unable, off} {
		if err := o.Read(t.Context(), flow.Query{}, nil); err == nil {
			t.Error("Read succeeded although nothing is recorded")
		}
	}
}

// BenchmarkExplain measures building the flow record for one denied packet in a cluster of 1,000 nodes.
func BenchmarkExplain(b *testing.B) {
	c := newShopCompiler()
	var n compile.Network
	for i := range 1000 {
		n.Nodes = append(n.Nodes, policy.Node{
			Name: fmt.Sprint(i), PodCIDRs: []netip.Prefix{netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 244 + byte(i>>8), byte(i), 0}), 24)},
			Addresses: []netip.Addr{netip.AddrFrom4([4]byte{172, 18, byte(i >> 8), byte(i)})},
		})
	}
	c.SetNetwork(n)
	e, event := newRecordBuilder(Options{Node: "two"}), deniedPacket(flow.Ingress, "10.244.1.5:4000", "10.244.2.7:5432")
	for b.Loop() {
		e.build(flow.Denied, event, c.ClusterSubset(event.Source.Addr(), event.Destination.Addr()))
	}
}

// TestSamplingGapsAreReportedPeriodically checks that gaps in the conntrack event stream produce about one loss record
// per flow.MergeWindow, and that every gap is counted.
func TestSamplingGapsAreReportedPeriodically(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o, _ := startObserver(t, newShopCompiler())
		const samples = 100
		for range samples {
			o.enqueueConntrackEvents(nil, 1)
			time.Sleep(flow.MergeWindow / 20)
		}
		time.Sleep(2 * flow.MergeWindow)
		lossRecords, missed := 0, uint64(0)
		if err := o.Read(t.Context(), flow.Query{}, func(records []flow.Record) error {
			for _, r := range records {
				lossRecords, missed = lossRecords+1, missed+r.Lost
			}
			return nil
		}); err != nil {
			t.Fatal(err)
		}
		if lossRecords < 2 || lossRecords > samples/20+2 || missed != samples || o.SamplingGaps() != samples {
			t.Errorf("got %d loss records for %d gaps and SamplingGaps = %d, want a few records for %d gaps", lossRecords, missed, o.SamplingGaps(), samples)
		}
	})
}

// TestLossRecordsDoNotCountTowardQueryLimit checks that a query with Last set returns a matching record even if many
// records that report losses are newer.
func TestLossRecordsDoNotCountTowardQueryLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o, k := startObserver(t, newShopCompiler())
		k.sendDenied(deniedPacket(flow.Ingress, "192.0.2.1:1000", "192.0.2.2:81"))
		for range 10 {
			time.Sleep(flow.MergeWindow)
			o.enqueueConntrackEvents(nil, 1)
		}
		time.Sleep(2 * flow.MergeWindow)
		got := strings.Split(readRecordsAsText(t, o, flow.Query{Last: 2, Filter: flow.Filter{Port: 81}}), "\n")
		if len(got) != 3 || !strings.Contains(got[0], "192.0.2.1") {
			t.Errorf("want the record and the last two losses, got %q", got)
		}
	})
}

// TestReadDoesNotLeakMemory guards against a leak per reader, which would accumulate over the agent's lifetime.
func TestReadDoesNotLeakMemory(t *testing.T) {
	const readers, maxLeakBytes = 50_000, 20 // maxLeakBytes is per reader; a leaked channel would take about 100 bytes
	o, _ := startObserver(t, newShopCompiler())
	heap := func() int64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	before := heap()
	for range readers {
		readRecordsAsText(t, o, flow.Query{})
	}
	if each := (heap() - before) / readers; each > maxLeakBytes {
		t.Errorf("each Read leaks %d bytes, want at most %d", each, maxLeakBytes)
	}
}
