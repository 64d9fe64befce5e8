package cluster

import (
	"errors"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/flow"
)

func allowedRecord(at time.Time, node string) flow.Record {
	r := deniedRecord(0, node)
	r.Time, r.Verdict, r.Decision = at, flow.Allowed, nil
	return r
}

// TestCoverageIsEvaluatedPerNode checks that one node's complete records never hide that another's are incomplete.
func TestCoverageIsEvaluatedPerNode(t *testing.T) {
	now := time.Date(2026, 3, 4, 12, 0, 0, 0, time.UTC)
	dayAgo, hourAgo, minuteAgo := now.Add(-24*time.Hour), now.Add(-time.Hour), now.Add(-time.Minute)
	f := FlowSource{Namespaces: []string{"shop"}, Pods: []identity.Pod{
		{Namespace: "shop", Name: "api", Node: "n1", Created: hourAgo}, {Namespace: "shop", Name: "web", Node: "n2", Created: hourAgo},
	}}
	loss := flow.Record{Time: minuteAgo, Node: "n2", Verdict: flow.Allowed, Lost: 2, LossCause: "too fast"}
	for _, tt := range []struct {
		name         string
		node         string
		response     nodeTraffic
		since, start time.Time
		want         string
	}{
		{"complete", "n2", nodeTraffic{coverage: &flow.Coverage{Since: dayAgo}}, time.Time{}, dayAgo, ""},
		{"restarted", "n2", nodeTraffic{coverage: &flow.Coverage{Since: minuteAgo}}, time.Time{}, minuteAgo, "n2: the agent started at 2026-03-04T11:59:00Z, so earlier connections of shop/web are missing"},
		{"restarted before the period", "n2", nodeTraffic{coverage: &flow.Coverage{Since: minuteAgo}}, now.Add(-time.Second), now.Add(-time.Second), ""},
		{"restarted without affected pods", "n3", nodeTraffic{coverage: &flow.Coverage{Since: minuteAgo}}, time.Time{}, minuteAgo, ""},
		{"overwritten", "n2", nodeTraffic{coverage: &flow.Coverage{Since: minuteAgo, Evicted: true}}, time.Time{}, minuteAgo, "n2: the agent has overwritten"},
		{"only denials", "n2", nodeTraffic{coverage: &flow.Coverage{Since: dayAgo, Problem: "only denials"}}, time.Time{}, dayAgo, "n2: only denials"},
		{"dead", "n3", nodeTraffic{err: errors.New("timed out")}, time.Time{}, dayAgo, "n3 is not responding: timed out"},
		{"lost records", "n2", nodeTraffic{coverage: &flow.Coverage{Since: dayAgo}, records: []flow.Record{loss, loss}}, time.Time{}, dayAgo, "n2: 4 records are missing: too fast"},
	} {
		tt.response.Node = tt.node
		complete := nodeTraffic{Agent: Agent{Node: "n1"}, coverage: &flow.Coverage{Since: dayAgo}, records: []flow.Record{allowedRecord(dayAgo, "n1")}}
		got := f.agentTraffic([]nodeTraffic{complete, tt.response}, tt.since, now)
		if !got.Since.Equal(tt.start) {
			t.Errorf("%s: got a period from %s, want from %s", tt.name, got.Since, tt.start)
		}
		if tt.want == "" && len(got.Gaps) > 0 || tt.want != "" && (len(got.Gaps) != 1 || got.Gaps[0].Minor || !strings.HasPrefix(got.Gaps[0].String(), tt.want)) {
			t.Errorf("%s: got gaps %q, want %q", tt.name, got.Gaps, tt.want)
		}
	}
}

func TestFileLacksRecordsOfNodeThatStartsLate(t *testing.T) {
	start := time.Date(2026, 3, 4, 12, 0, 0, 0, time.UTC)
	f := FlowSource{Pods: []identity.Pod{
		{Namespace: "shop", Name: "api", Node: "n1", Created: start.Add(-time.Hour)}, {Namespace: "shop", Name: "web", Node: "n2", Created: start},
	}}
	gaps := f.fileGaps(Coverage{Since: start, Until: start.Add(2 * time.Hour)}, map[string]time.Time{"n1": start, "n2": start.Add(time.Hour)})
	if len(gaps) != 2 || !gaps[0].Minor || gaps[1].Minor || !strings.Contains(gaps[1].Reason, "shop/web") {
		t.Errorf("got %+v, want a minor gap on n1 and a significant one on n2", gaps)
	}
}

// TestHistoryCoversAgentRestartOnlyIfVerified checks which gaps remain if both sources are read.
func TestHistoryCoversAgentRestartOnlyIfVerified(t *testing.T) {
	now := time.Date(2026, 3, 4, 12, 0, 0, 0, time.UTC)
	f := FlowSource{Pods: []identity.Pod{{Namespace: "shop", Name: "web", Node: "n1"}}}
	recent := Coverage{Since: now.Add(-time.Hour), Until: now, Gaps: []Gap{{Node: "n1", Until: now.Add(-time.Hour), lateStart: true}}}
	stored := Coverage{Since: now.Add(-48 * time.Hour), Until: now.Add(-time.Minute)}
	if got := f.mergeCoverage(stored, recent); len(got.Gaps) > 0 || !got.Since.Equal(stored.Since) || !got.Until.Equal(now) {
		t.Errorf("verified: got %+v, want two days without gaps", got)
	}
	stored.Gaps = []Gap{{Namespace: "shop", unverified: true}}
	if got := f.mergeCoverage(stored, recent); len(got.Gaps) != 2 || got.Gaps[1].Minor || !got.Since.Equal(recent.Since) {
		t.Errorf("not verified: got %+v, want the agents' period and gap", got)
	}
}

func TestNewNamespaceDoesNotReviveTheGapOfAnAgentsStart(t *testing.T) {
	now := time.Date(2026, 3, 4, 12, 0, 0, 0, time.UTC)
	started := now.Add(-time.Hour)
	recent := Coverage{Since: started, Until: now, Gaps: []Gap{{Node: "n1", Until: started, lateStart: true}}}
	stored := Coverage{Since: started, Until: now.Add(-time.Minute), Gaps: []Gap{{Namespace: "new", unverified: true}}}
	for created, want := range map[time.Time]bool{now: false, started.Add(-time.Second): true} {
		f := FlowSource{Pods: []identity.Pod{{Namespace: "shop", Node: "n1", Created: started.Add(-time.Hour)}, {Namespace: "new", Node: "n1", Created: created}}}
		gaps := f.mergeCoverage(stored, recent).Gaps
		if got := slices.ContainsFunc(gaps, func(g Gap) bool { return !g.Minor }); got != want {
			t.Errorf("pod created at %v: got a significant gap: %t, want %t: %+v", created, got, want, gaps)
		}
	}
}

func TestConnectionInBothSourcesCountsOnce(t *testing.T) {
	now := time.Date(2026, 3, 4, 12, 0, 0, 0, time.UTC)
	summarized := func(namespace, workload string) flow.Endpoint {
		return flow.Endpoint{Address: netip.MustParseAddr("10.244.255.1"), Port: 5432, Owner: &flow.Owner{Namespace: namespace, Pod: workload, Workload: workload}, Summary: &flow.EndpointSummary{}}
	}
	for first, want := range map[time.Time]int{now: 1, now.Add(-time.Hour): 2} {
		stored := allowedRecord(first, "")
		stored.Source, stored.Destination, stored.Summary = summarized("shop", "Pod/web"), summarized("data", "Pod/db"), &flow.Summary{First: first}
		if got := MergeRecords([]flow.Record{stored}, []flow.Record{allowedRecord(now, "n1")}); len(got) != want {
			t.Errorf("first seen at %s: got %d records, want %d", first, len(got), want)
		}
	}
}

func TestStrayRecordsAndOtherNamespacesLossesAreLeftOut(t *testing.T) {
	web := flow.Endpoint{Owner: &flow.Owner{Namespace: "shop", Pod: "web"}}
	records, gaps := FlowSource{Namespaces: []string{"shop"}}.selectRecords([]flow.Record{
		{Node: "a", Source: web}, {Node: "a", Source: web, Stray: flow.StrayNoPod},
		{Node: "a", Lost: 1, LostInNamespace: "neighbor"}, {Node: "a", Lost: 1, LostInNamespace: "shop"},
	})
	if len(records) != 1 || len(gaps) != 1 || gaps[0].Namespace != "shop" {
		t.Errorf("got the records %+v and the gaps %+v, want one of each", records, gaps)
	}
}

func TestNamesThatShareAnIPAreCountedOnce(t *testing.T) {
	record := func(name, others string) flow.Record {
		return flow.Record{Count: 1, Destination: flow.Endpoint{Domain: name, OtherDomains: others}}
	}
	counts := map[string]uint64{}
	for _, r := range withOtherDomains([]flow.Record{record("a", ""), record("b", "a d"), record("c", "a b d")}) {
		counts[r.Destination.Domain] += r.Count
	}
	if want := (map[string]uint64{"a": 1, "b": 1, "c": 1, "d": 1}); !maps.Equal(counts, want) {
		t.Errorf("got %v, want %v", counts, want)
	}
}

func TestAgentsOmitOnlyRecordsThatAreNotSelected(t *testing.T) {
	ends := []flow.Endpoint{{}, {Owner: &flow.Owner{Node: "n1"}}}
	for _, namespace := range []string{"shop", "shop-2", "data"} {
		ends = append(ends, flow.Endpoint{Owner: &flow.Owner{Namespace: namespace, Pod: "deleted"}})
	}
	all := []flow.Record{{Node: "n1", Lost: 1}, {Node: "n2", Lost: 1, LostInNamespace: "shop"}}
	for _, from := range ends {
		for _, to := range ends {
			all = append(all, flow.Record{Node: "n1", Source: from, Destination: to})
		}
	}
	for namespaces, wantSent := range map[string]int{"shop": 11, "shop data": len(all), "": len(all)} {
		f := FlowSource{Namespaces: strings.Fields(namespaces)}
		matches, err := f.agentQuery(time.Time{}).Matcher()
		if err != nil {
			t.Fatal(err)
		}
		sent := slices.DeleteFunc(slices.Clone(all), func(r flow.Record) bool { return !matches(&r) })
		got, gotGaps := f.selectRecords(sent)
		want, wantGaps := f.selectRecords(slices.Clone(all))
		if len(sent) != wantSent || len(got) != len(want) || len(gotGaps) != len(wantGaps) {
			t.Errorf("%q: got %d sent, %d selected and %d gaps, want %d, %d and %d", namespaces, len(sent), len(got), len(gotGaps), wantSent, len(want), len(wantGaps))
		}
	}
}
