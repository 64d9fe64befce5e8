package flow

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/internal/podlabels"
)

var testTime = time.Date(2026, 5, 4, 12, 0, 0, 0, time.UTC)

func clientEndpoint() Endpoint {
	return Endpoint{Address: netip.MustParseAddr("10.244.1.5"), Port: 40000, Owner: &Owner{
		Namespace: "shop", Pod: "web-6f9c7-abcde", Labels: map[string]string{"app": "web", "pod-template-hash": "6f9c7"}, Workload: "Deployment/web", Node: "one",
	}}
}

func serverEndpoint() Endpoint {
	return Endpoint{Address: netip.MustParseAddr("10.244.2.7"), Port: 5432, Owner: &Owner{
		Namespace: "data", Pod: "db-0", Labels: map[string]string{"app": "db"}, Workload: "StatefulSet/db", Node: "two",
	}}
}

func allowedRecord() Record {
	zero := 0
	return Record{
		Time: testTime, Node: "two", Direction: Ingress, Verdict: Allowed, Protocol: "TCP", Source: clientEndpoint(), Destination: serverEndpoint(),
		Service: netip.MustParseAddrPort("10.96.0.9:5432"), Count: 1,
		Decision: &Decision{Tier: "NetworkPolicy", Policy: "data/db", Rule: &zero, Reason: "ingress rule 0 of data/db"},
	}
}

func deniedRecord() Record {
	r := allowedRecord()
	r.Verdict, r.Decision = Denied, &Decision{Tier: "NetworkPolicy", IsolatedBy: []string{"data/default-deny", "data/db"}, Reason: "no rule allows it"}
	return r
}

// auditedRecord returns an allowed record that a policy in audit mode would deny.
func auditedRecord() Record {
	r := allowedRecord()
	r.Audit = &Audit{Denied, Decision{Tier: "NetworkPolicy", IsolatedBy: []string{"data/tried"}, Reason: "no rule would allow it"}}
	return r
}

// TestRecordJSONMatchesDocumentedForm checks the exact JSON encoding of a record, and that decoding it yields the same
// record.
func TestRecordJSONMatchesDocumentedForm(t *testing.T) {
	r := allowedRecord()
	text, err := json.Marshal(r)
	if err != nil {
		t.Fatal(err)
	}
	const want = `{"time":"2026-05-04T12:00:00Z","node":"two","end":"ingress","verdict":"allowed","protocol":"TCP",` +
		`"source":{"address":"10.244.1.5","port":40000,"namespace":"shop","pod":"web-6f9c7-abcde","labels":{"app":"web","pod-template-hash":"6f9c7"},"workload":"Deployment/web","node":"one"},` +
		`"destination":{"address":"10.244.2.7","port":5432,"namespace":"data","pod":"db-0","labels":{"app":"db"},"workload":"StatefulSet/db","node":"two"},` +
		`"service":"10.96.0.9:5432","tier":"NetworkPolicy","policy":"data/db","rule":0,"reason":"ingress rule 0 of data/db","count":1}`
	if d := cmp.Diff(want, string(text)); d != "" {
		t.Errorf("JSON (-want +got):\n%s", d)
	}
	var back Record
	if err := json.Unmarshal(text, &back); err != nil {
		t.Fatal(err)
	}
	if d := cmp.Diff(r, back, cmp.Comparer(func(a, b netip.Addr) bool { return a == b }), cmp.Comparer(func(a, b netip.AddrPort) bool { return a == b })); d != "" {
		t.Errorf("read back (-want +got):\n%s", d)
	}
	if text, err = json.Marshal(auditedRecord()); !strings.Contains(string(text),
		`,"audit":{"verdict":"denied","tier":"NetworkPolicy","isolatedBy":["data/tried"],"reason":"no rule would allow it"},`) {
		t.Errorf("got %s, %v, want JSON with the audit verdict", text, err)
	}
	text, err = json.Marshal(Record{Time: testTime, Node: "two", Lost: 7, LossCause: "slow"})
	if want := `{"time":"2026-05-04T12:00:00Z","node":"two","lost":7,"cause":"slow"}`; err != nil || string(text) != want {
		t.Errorf("loss: %s, %v, want %s", text, err, want)
	}
}

func TestRecordIsFormattedAsShortAndWideText(t *testing.T) {
	outside, changed := deniedRecord(), deniedRecord()
	outside.Source = Endpoint{Address: netip.MustParseAddr("2001:db8::1")}
	outside.Count = 1234
	outside.Destination.Owner = &Owner{Node: "two"}
	changed.PolicyVerdict, changed.Decision = Allowed, nil
	withDomain := deniedRecord()
	withDomain.Direction = Egress
	withDomain.Decision = nil
	withDomain.Service = netip.AddrPort{}
	withDomain.Destination = Endpoint{Address: netip.MustParseAddr("192.0.2.9"), Port: 443, Domain: "api.example.com"}
	at := testTime.Local().Format(TimeLayout) + "  "
	for _, tt := range []struct{ got, want string }{
		{allowedRecord().String(), at + "shop/web-6f9c7-abcde → data/db-0:5432 TCP  allowed at ingress by data/db"},
		{auditedRecord().String(), at + "shop/web-6f9c7-abcde → data/db-0:5432 TCP  allowed at ingress by data/db; audit: would be denied: no rule of data/tried allows it"},
		{deniedRecord().String(), at + "shop/web-6f9c7-abcde → data/db-0:5432 TCP  denied at ingress: no rule of data/default-deny, data/db allows it"},
		{outside.String(), at + "2001:db8::1 → node two:5432 TCP/IPv6  denied at ingress: no rule of data/default-deny, data/db allows it ×1234"},
		{changed.String(), at + "shop/web-6f9c7-abcde → data/db-0:5432 TCP  denied at ingress, allowed by the current policies"},
		{withDomain.Wide(), at + "shop/web-6f9c7-abcde → 192.0.2.9:443 TCP  denied at egress; 10.244.1.5:40000 (Deployment/web on one) → 192.0.2.9:443 (outside; resolved from api.example.com); recorded by two"},
		{Record{Time: testTime, Node: "two", Verdict: Denied, Lost: 7, LossCause: "they came too fast"}.String(), at + "two: 7 records of denied traffic are missing: they came too fast"},
		{allowedRecord().Wide(), at + "shop/web-6f9c7-abcde → data/db-0:5432 TCP  allowed at ingress by data/db; 10.244.1.5:40000 (Deployment/web on one) → 10.244.2.7:5432 (StatefulSet/db on two); via 10.96.0.9:5432; ingress rule 0 of data/db; recorded by two"},
	} {
		if tt.got != tt.want {
			t.Errorf("got  %s\nwant %s", tt.got, tt.want)
		}
	}
}

func TestQueryMatcherAppliesEachFilter(t *testing.T) {
	allowed, denied := allowedRecord(), deniedRecord()
	for _, tt := range []struct {
		query                         Query
		matchesAllowed, matchesDenied bool
	}{
		{Query{}, true, true},
		{Query{Since: testTime.Add(time.Second)}, false, false},
		{Query{Filter: Filter{Verdict: Denied}}, false, true},
		{Query{Filter: Filter{Verdict: Denied, Namespace: "nowhere", Not: true}}, false, true},
		{Query{Filter: Filter{Verdict: Denied, Namespace: "shop", Not: true}}, false, false},
		{Query{Filter: Filter{Namespace: "shop"}}, true, true},
		{Query{Filter: Filter{Namespace: "s*", Pod: "db-0"}}, true, true},
		{Query{Filter: Filter{Namespace: "nowhere"}}, false, false},
		{Query{Filter: Filter{Pod: "shop/web-*"}}, true, true},
		{Query{Filter: Filter{Pod: "shop/db-0"}}, false, false},
		{Query{Filter: Filter{From: []string{"data", "shop"}, To: []string{"data/app=db"}}}, true, true},
		{Query{Filter: Filter{From: []string{"app in (db, other)"}}}, false, false},
		{Query{Filter: Filter{To: []string{"10.96.0.9"}}}, true, true},
		{Query{Filter: Filter{To: []string{"10.244.2.0/24"}, From: []string{"10.244.1.5"}}}, true, true},
		{Query{Filter: Filter{Port: 5432, Protocol: "tcp"}}, true, true},
		{Query{Filter: Filter{Port: 5433}}, false, false},
		{Query{Filter: Filter{Policy: "data/db"}}, true, true},
		{Query{Filter: Filter{Policy: "default-*"}}, false, true},
		{Query{Filter: Filter{Workload: "Deployment/web"}}, true, true},
		{Query{Filter: Filter{Workload: "db"}}, true, true},
		{Query{Filter: Filter{Workload: "Deployment/db"}}, false, false},
	} {
		m, err := tt.query.Matcher()
		if err != nil {
			t.Fatal(err)
		}
		if m(&allowed) != tt.matchesAllowed || m(&denied) != tt.matchesDenied {
			t.Errorf("%+v: matches allowed %t and denied %t, want %t and %t", tt.query, m(&allowed), m(&denied), tt.matchesAllowed, tt.matchesDenied)
		}
	}
	would := auditedRecord()
	for policy, want := range map[string]bool{"": true, "tried": true, "db": true, "default-deny": false} {
		m, _ := (Query{Filter: Filter{Audit: true, Policy: policy}}).Matcher()
		if m(&would) != want || m(&allowed) || m(&denied) {
			t.Errorf("audit filter for policy %q: matches audited %t, allowed %t, denied %t; want %t, false, false", policy, m(&would), m(&allowed), m(&denied), want)
		}
	}
	for verdict, want := range map[Verdict]bool{"": true, Denied: true, Allowed: false} {
		lost := Record{Time: testTime, Lost: 1, Verdict: Denied}
		if m, _ := (Query{Filter: Filter{Verdict: verdict}}).Matcher(); m(&lost) != want {
			t.Errorf("verdict filter %q on lost denials: got %t, want %t", verdict, m(&lost), want)
		}
	}
	for _, since := range []time.Time{testTime, testTime.Add(time.Second)} {
		lost := Record{Time: testTime, Lost: 1}
		if m, _ := (Query{Since: since, Filter: Filter{Verdict: Denied, Namespace: "shop", Not: true}}).Matcher(); m(&lost) != since.Equal(testTime) {
			t.Errorf("loss at %s, query since %s: got match %t, want the opposite", testTime, since, m(&lost))
		}
	}
	if _, err := (Query{Filter: Filter{From: []string{"shop/a b c"}}}).Matcher(); err == nil || !strings.Contains(err.Error(), "shop/a b c") {
		t.Errorf("invalid selector: got %v, want an error that quotes it", err)
	}
}

// TestRingStaysWithinMemoryLimit measures the heap that a Ring retains, and checks that it keeps the newest records.
func TestRingStaysWithinMemoryLimit(t *testing.T) {
	const bytes = 8 << 20
	var before, after runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	r := NewRing(bytes)
	for i := range 100_000 {
		x := deniedRecord()
		x.Verdict, x.Time = Allowed, testTime.Add(time.Duration(i)*time.Microsecond)
		x.Source.Address = netip.AddrFrom4([4]byte{10, byte(i >> 16), byte(i >> 8), byte(i)})
		r.Add(x)
	}
	runtime.GC()
	runtime.ReadMemStats(&after)
	if got := int(after.HeapAlloc) - int(before.HeapAlloc); got > bytes {
		t.Errorf("a ring limited to %d bytes uses %d", bytes, got)
	}
	records, next, missed := r.RecordsFrom(0)
	if next != 100_000 || missed+uint64(len(records)) != next || len(records) < 1000 {
		t.Errorf("got %d records, %d missed and next position %d, want at least 1000 records and 100000 in total", len(records), missed, next)
	}
	if last := records[len(records)-1].Source.Address; last != netip.AddrFrom4([4]byte{10, 1, 134, 159}) {
		t.Errorf("got newest source %s, want 10.1.134.159", last)
	}
	if len(r.refCounts) != 3*len(records) || len(r.openConnections) != len(records) || len(r.repeatGroups) > maxRepeatGroups {
		t.Errorf("indexes leak: %d shared parts, %d open connections and %d repeat groups for %d records", len(r.refCounts), len(r.openConnections), len(r.repeatGroups), len(records))
	}
	runtime.KeepAlive(r)
}

// TestRingMergesRepeatsWithinWindow checks that the first record of a flow is stored immediately, and that later
// identical records are stored as one record with a count, after MergeWindow or on Flush.
func TestRingMergesRepeatsWithinWindow(t *testing.T) {
	r := NewRing(8 << 20)
	x, seen := allowedRecord(), uint64(0)
	counts := func() string {
		records, next, _ := r.RecordsFrom(seen)
		seen = next
		var out []uint64
		for _, s := range records {
			out = append(out, s.Count)
		}
		return fmt.Sprint(out)
	}
	expect := func(when, want string) {
		t.Helper()
		if got := counts(); got != want {
			t.Errorf("%s: %s, want %s", when, got, want)
		}
	}
	for i := range 10 {
		x.Time, x.Source.Port = testTime.Add(time.Duration(i)*time.Second/10), uint16(i)
		r.Add(x)
	}
	expect("at once", "[1]")
	r.FlushDue(testTime.Add(MergeWindow / 2))
	expect("too early", "[]")
	r.FlushDue(testTime.Add(MergeWindow))
	expect("after the window", "[9]")
	x.Time = testTime.Add(MergeWindow + time.Second)
	r.Add(x)
	expect("one more", "[]")
	r.Flush()
	expect("after Flush", "[1]")
	r.FlushDue(testTime.Add(2 * MergeWindow))
	other := x
	other.Destination.Port++
	r.Add(other)
	r.Add(x)
	expect("another flow, and the first after an idle window", "[1 1]")
}

// TestConnectionCloseUpdatesMatchingRecord checks that a connection's final statistics are attached once, and only to
// the record with the same tuple and direction.
func TestConnectionCloseUpdatesMatchingRecord(t *testing.T) {
	r := NewRing(8 << 20)
	x := allowedRecord()
	r.Add(x)
	over := ConntrackEvent{At: testTime.Add(time.Minute), FinalStats: &FinalStats{Answered: true, Packets: 5, Bytes: 500}, Connection: Connection{
		6, netip.AddrPortFrom(x.Source.Address, x.Source.Port), netip.AddrPortFrom(x.Destination.Address, x.Destination.Port), x.Service,
	}}
	other := over
	other.Source, other.FinalStats = netip.MustParseAddrPort("10.244.1.5:1"), &FinalStats{}
	r.SetFinalStats(Ingress, other)
	r.SetFinalStats(Egress, other)
	r.SetFinalStats(Ingress, over)
	over.At = testTime.Add(time.Hour)
	r.SetFinalStats(Ingress, over)
	records, _, _ := r.RecordsFrom(0)
	if got := records[0].FinalStats; got == nil || *got != (FinalStats{true, time.Minute, 5, 500}) {
		t.Errorf("got ending %+v, want answered, 1m, 5 packets and 500 bytes", got)
	}
	if len(r.openConnections) > 0 {
		t.Errorf("got %d open connections, want none", len(r.openConnections))
	}
}

func TestRingFindsPositionOfNthNewestMatchingRecord(t *testing.T) {
	r := NewRing(8 << 20)
	for i := range 10 {
		x := allowedRecord()
		x.Destination.Port = uint16(i)
		r.Add(x)
	}
	even := func(x *Record) bool { return x.Destination.Port%2 == 0 }
	for n, want := range map[int]uint64{0: 10, 1: 8, 2: 6, 5: 0, 50: 0} {
		if got := r.PositionOfLast(n, even); got != want {
			t.Errorf("back %d: %d, want %d", n, got, want)
		}
	}
}

func TestWorkloadIsDerivedFromControllerLabels(t *testing.T) {
	for _, tt := range []struct {
		pod    string
		labels map[string]string
		want   string
	}{
		{"web-6f9c7-abcde", map[string]string{podlabels.PodTemplateHash: "6f9c7"}, "Deployment/web"},
		{"web-abcde", map[string]string{podlabels.PodTemplateHash: "other"}, ""},
		{"db-10", map[string]string{podlabels.StatefulSetPodName: "db-10", podlabels.ControllerRevisionHash: "db-77"}, "StatefulSet/db"},
		{"backup-29-xyz", map[string]string{podlabels.JobName: "backup-29"}, "Job/backup-29"},
		{"kith-x7k2p", map[string]string{podlabels.ControllerRevisionHash: "5d8"}, "DaemonSet/kith"},
		{"alone", nil, ""},
	} {
		if got := InferWorkload(tt.pod, tt.labels); got != tt.want {
			t.Errorf("%s: %q, want %q", tt.pod, got, tt.want)
		}
	}
}

func TestGlobMatchesWildcards(t *testing.T) {
	for _, tt := range []struct {
		pattern, matching, nonMatching string
	}{
		{"web", "web", "web-1"}, {"web-*", "web-", "web"}, {"*-1", "web-1", "web-12"}, {"a*b*c", "a-b-b-c", "a-c-b"}, {"*", "", "-"}, {"ab*ba", "abba", "aba"},
	} {
		m := Glob(tt.pattern)
		if !m(tt.matching) || tt.pattern != "*" && m(tt.nonMatching) {
			t.Errorf("pattern %s: got %s %t and %s %t, want true and false", tt.pattern, tt.matching, m(tt.matching), tt.nonMatching, m(tt.nonMatching))
		}
	}
}

// FuzzParseSelector checks that neither parseSelector nor the selector that it returns panics.
func FuzzParseSelector(f *testing.F) {
	for _, s := range []string{"shop", "shop/web-*", "app=web", "shop/app in (a,b)", "10.0.0.1", "10.0.0.0/8", "fd00::/8", "*/*", "a.b/c=d", "*\xd9"} {
		f.Add(s)
	}
	f.Fuzz(func(_ *testing.T, text string) {
		if s, err := parseSelector(text); err == nil {
			s(clientEndpoint())
			s(Endpoint{})
		}
	})
}

func TestLinesAndTotalsDistinguishIPFamilies(t *testing.T) {
	ipv6 := allowedRecord()
	ipv6.Source.Address, ipv6.Destination.Address = netip.MustParseAddr("fd00::1"), netip.MustParseAddr("fd00::2")
	if got, want := ipv6.String(), "data/db-0:5432 TCP/IPv6  allowed"; !strings.Contains(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	fromHistory := ipv6
	fromHistory.Summary = &Summary{}
	if got := fromHistory.String(); strings.Contains(got, "IPv6") {
		t.Errorf("got %q, want no family for a history's placeholder IPs", got)
	}
	var totals Totals
	totals.Add(ipv6)
	totals.Add(allowedRecord())
	got, _ := json.Marshal(totals.Top(0))
	if strings.Count(string(got), `"protocol":"TCP"`) != 2 || strings.Count(string(got), `"ipv6":`) != 1 {
		t.Errorf("got %s, want two totals, of which one has the field ipv6", got)
	}
}

func TestOnceKeepsTheRepeatsOfSimultaneousConnections(t *testing.T) {
	first := Record{Time: time.Unix(1, 0), Count: 1}
	for _, repeats := range []Record{{Time: first.Time, Count: 3}, {Time: first.Time, Count: 1, Open: true}} {
		want := []Record{first, repeats}
		if got := slices.Collect(Deduplicate(slices.Repeat(want, 2))); !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	}
}
