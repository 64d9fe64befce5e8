package cluster

import (
	"context"
	"io"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/policy/flow"
)

func deniedAt(second int, node string) flow.Record {
	return flow.Record{
		Time: time.Date(2026, 3, 4, 5, 6, second, 0, time.UTC), Node: node, End: flow.Ingress, Verdict: flow.Denied, Protocol: "TCP", Count: 1,
		Source:      flow.Party{Address: netip.MustParseAddr("10.244.1.5"), Port: 4000, Who: &flow.Who{Namespace: "shop", Pod: "web"}},
		Destination: flow.Party{Address: netip.MustParseAddr("10.244.2.7"), Port: 5432, Who: &flow.Who{Namespace: "data", Pod: "db-0"}},
		Why:         &flow.Why{IsolatedBy: []string{"data/default-deny"}},
	}
}

// TestReorderBufferSortsRecordsWithinDelay checks that records from several nodes come out in time order if they arrive
// within reorderDelay.
func TestMerger(t *testing.T) {
	var m merger
	var got []string
	now := time.Now()
	show := func(at time.Duration) {
		for _, r := range m.ready(now.Add(at)) {
			got = append(got, r.Node)
		}
	}
	m.take(deniedAt(3, "third"), now)
	m.take(deniedAt(1, "first"), now.Add(patience/2))
	m.take(deniedAt(4, "fourth"), now.Add(patience/2))
	show(patience / 2)
	m.take(deniedAt(2, "second"), now.Add(patience-1))
	show(patience)
	if strings.Join(got, " ") != "first second third" {
		t.Errorf("after a while: %v", got)
	}
	show(2 * patience)
	if strings.Join(got, " ") != "first second third fourth" {
		t.Errorf("at the end: %v", got)
	}
}

// TestIdleWatchdogIgnoresSlowReader checks that the watchdog cancels an idle stream, but not while a write is blocked
// on the reader.
func TestSilence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancelCause(t.Context())
		from, to := io.Pipe()
		w := newWatched(to, time.Second, cancel)
		go func() { _, _ = w.Write([]byte("x")) }()
		time.Sleep(time.Hour)
		if ctx.Err() != nil {
			t.Errorf("given up while we were slow: %v", context.Cause(ctx))
		}
		_, _ = from.Read(make([]byte, 1))
		time.Sleep(Heartbeat)
		if ctx.Err() != nil {
			t.Errorf("given up too early: %v", context.Cause(ctx))
		}
		time.Sleep(time.Second)
		synctest.Wait()
		if cause := context.Cause(ctx); cause == nil || cause.Error() != "timed out after 4s" {
			t.Errorf("cause: %v", cause)
		}
	})
}

// TestPeerReportedRecordIsShownOnce checks that a record that one node received from another is shown only if the
// originating node does not report it itself.
func TestHeardOnce(t *testing.T) {
	own, heard := deniedAt(1, "n2"), deniedAt(1, "n2")
	heard.Heard = true
	if text := heard.String(); !strings.HasSuffix(text, "allows it, reported by n2") {
		t.Error(text)
	}
	one, both := []Agent{{Node: "n1"}}, []Agent{{Node: "n1"}, {Node: "n2"}}
	for _, tt := range []struct {
		record flow.Record
		asked  []Agent
		failed []error
		want   bool
	}{{own, both, nil, false}, {heard, both, nil, true}, {heard, both, []error{nil, nil}, true}, {heard, both, []error{nil, io.EOF}, false}, {heard, one, nil, false}} {
		if got := repeats(tt.record, tt.asked, tt.failed); got != tt.want {
			t.Errorf("heard %t, of %d nodes, %v: repeats %t", tt.record.Heard, len(tt.asked), tt.failed, got)
		}
	}
}
