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

func deniedRecord(second int, node string) flow.Record {
	return flow.Record{
		Time: time.Date(2026, 3, 4, 5, 6, second, 0, time.UTC), Node: node, Direction: flow.Ingress, Verdict: flow.Denied, Protocol: "TCP", Count: 1,
		Source:      flow.Endpoint{Address: netip.MustParseAddr("10.244.1.5"), Port: 4000, Owner: &flow.Owner{Namespace: "shop", Pod: "web"}},
		Destination: flow.Endpoint{Address: netip.MustParseAddr("10.244.2.7"), Port: 5432, Owner: &flow.Owner{Namespace: "data", Pod: "db-0"}},
		Decision:    &flow.Decision{IsolatedBy: []string{"data/default-deny"}},
	}
}

// TestReorderBufferSortsRecordsWithinDelay checks that records from several nodes come out in time order if they arrive
// within reorderDelay.
func TestReorderBufferSortsRecordsWithinDelay(t *testing.T) {
	var m reorderBuffer
	var got []string
	now := time.Now()
	show := func(at time.Duration) {
		for _, r := range m.popReady(now.Add(at)) {
			got = append(got, r.Node)
		}
	}
	m.add(deniedRecord(3, "third"), now)
	m.add(deniedRecord(1, "first"), now.Add(reorderDelay/2))
	m.add(deniedRecord(4, "fourth"), now.Add(reorderDelay/2))
	show(reorderDelay / 2)
	m.add(deniedRecord(2, "second"), now.Add(reorderDelay-1))
	show(reorderDelay)
	if strings.Join(got, " ") != "first second third" {
		t.Errorf("after one delay: got %v, want first, second and third", got)
	}
	show(2 * reorderDelay)
	if strings.Join(got, " ") != "first second third fourth" {
		t.Errorf("after two delays: got %v, want all four in order", got)
	}
}

// TestIdleWatchdogIgnoresSlowReader checks that the watchdog cancels an idle stream, but not while a write is blocked
// on the reader.
func TestIdleWatchdogIgnoresSlowReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancelCause(t.Context())
		from, to := io.Pipe()
		w := newIdleWatchdog(to, time.Second, cancel)
		go func() { _, _ = w.Write([]byte("x")) }()
		time.Sleep(time.Hour)
		if ctx.Err() != nil {
			t.Errorf("canceled while blocked on the reader: %v", context.Cause(ctx))
		}
		_, _ = from.Read(make([]byte, 1))
		time.Sleep(HeartbeatInterval)
		if ctx.Err() != nil {
			t.Errorf("canceled before the timeout: %v", context.Cause(ctx))
		}
		time.Sleep(time.Second)
		synctest.Wait()
		if cause := context.Cause(ctx); cause == nil || cause.Error() != "timed out after 4s" {
			t.Errorf("got cause %v, want a timeout after 4s", cause)
		}
	})
}

// TestPeerReportedRecordIsShownOnce checks that a flow record forwarded from node n2 to node n1 is shown only if n2
// does not return the original.
func TestPeerReportedRecordIsShownOnce(t *testing.T) {
	own, copied := deniedRecord(1, "n2"), deniedRecord(1, "n2")
	copied.FromNotice = true
	if text := copied.String(); !strings.HasSuffix(text, "allows it, reported by n2") {
		t.Error(text)
	}
	one, both := []Agent{{Node: "n1"}}, []Agent{{Node: "n1"}, {Node: "n2"}}
	for _, tt := range []struct {
		record  flow.Record
		queried []Agent
		failed  []error
		want    bool
	}{{own, both, nil, false}, {copied, both, nil, true}, {copied, both, []error{nil, nil}, true}, {copied, both, []error{nil, io.EOF}, false}, {copied, one, nil, false}} {
		if got := isDuplicate(tt.record, tt.queried, tt.failed); got != tt.want {
			t.Errorf("copied %t, %d nodes, errors %v: got duplicate %t, want %t", tt.record.FromNotice, len(tt.queried), tt.failed, got, tt.want)
		}
	}
}
