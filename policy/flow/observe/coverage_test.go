package observe

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/policy/flow"
)

// readWithCoverage returns the coverage of o, and the other records since the given time.
func readWithCoverage(t *testing.T, o *Observer, since time.Time) (flow.Coverage, []flow.Record) {
	t.Helper()
	var all []flow.Record
	if err := o.Read(t.Context(), flow.Query{Since: since, Coverage: true}, func(records []flow.Record) error { all = records; return nil }); err != nil {
		t.Fatal(err)
	}
	return *all[0].Coverage, all[1:]
}

// TestOpenConnectionIsReportedRegardlessOfItsRecord checks that a query for coverage returns an open connection exactly
// once, also if its record is too old or has been overwritten.
func TestOpenConnectionIsReportedRegardlessOfItsRecord(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := newObserverWithTable(openConnection("10.244.1.5:4000", "10.244.2.7:5432"))
		o.WatchConnections = func(ctx context.Context, _ func([]flow.ConntrackEvent, uint64)) error { <-ctx.Done(); return nil }
		start := time.Now()
		go func() { _ = o.Run(t.Context()) }()
		time.Sleep(time.Hour)
		check := func(step string, since time.Time, want flow.Coverage) {
			t.Helper()
			got, records := readWithCoverage(t, o, since)
			if got != want || len(records) != 1 || !records[0].Open || records[0].Destination.Pod != "db-0" {
				t.Errorf("%s: got %+v and %v, want %+v and one open connection", step, got, records, want)
			}
		}
		check("recorded", time.Time{}, flow.Coverage{Since: start, DenialsSince: start, Records: 1})
		check("older than the query", time.Now(), flow.Coverage{Since: start, DenialsSince: start})
		o.mu.Lock()
		for o.allowed.ring.OldestPosition() == 0 {
			o.allowed.ring.AddLoss(flow.Record{Time: time.Now(), Lost: 1})
		}
		o.mu.Unlock()
		overwrittenAt := time.Now()
		time.Sleep(time.Second)
		check("overwritten", time.Now(), flow.Coverage{Since: overwrittenAt, Evicted: true, DenialsSince: start})
		o.mu.Lock()
		for o.denied.ring.OldestPosition() == 0 {
			o.denied.ring.AddLoss(flow.Record{Time: time.Now(), Lost: 1})
		}
		o.mu.Unlock()
		denialsOverwrittenAt := time.Now()
		time.Sleep(time.Second)
		check("denials overwritten", time.Now(), flow.Coverage{Since: overwrittenAt, Evicted: true, DenialsSince: denialsOverwrittenAt})

		o.DumpConntrack = func(func(flow.ConntrackEntry)) error { return errors.New("no conntrack") }
		if got, _ := readWithCoverage(t, o, time.Now()); !strings.Contains(got.Problem, "no conntrack") {
			t.Errorf("got problem %q, want the failed scan", got.Problem)
		}
	})
}

func TestCoverageReportsThatOnlyDenialsAreRecorded(t *testing.T) {
	if got, _ := readWithCoverage(t, newObserverWithTable(), time.Time{}); !strings.Contains(got.Problem, "flows.record: denied") {
		t.Errorf("got problem %q, want the setting", got.Problem)
	}
}
