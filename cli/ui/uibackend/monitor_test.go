package uibackend

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy/flow"
)

// fakeSource is a cluster whose agents each record one connection per second. The first connection stays open.
type fakeSource struct {
	mu sync.Mutex
	fault
	started  time.Time
	received map[string]int // by node and time
	lastOpen time.Time      // when an open connection was last reported
}

// fault is what currently goes wrong in a fakeSource.
type fault struct {
	nodes      []string
	isReset    bool
	delay      time.Duration // of the API server's answers; requests and streams time out after requestTimeout
	silentNode string
	clockError time.Duration // of the nodes
	problem    string        // in the agents' coverage
}

const requestTimeout = 10 * time.Second

func (f *fakeSource) current() fault {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.fault
}

func (f *fakeSource) set(to fault) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.fault = to; to.nodes == nil {
		f.nodes = []string{"a", "b"}
	}
}

func (f *fakeSource) probe(ctx context.Context) error {
	now := f.current()
	if task.Sleep(ctx, min(now.delay, requestTimeout)); now.delay >= requestTimeout {
		return context.DeadlineExceeded
	} else if now.isReset {
		return fmt.Errorf(`Get "https://api/version": %w`, errors.New("connection reset by peer"))
	}
	return nil
}

func (f *fakeSource) agents(ctx context.Context) (all []cluster.Agent, err error) {
	for _, node := range f.current().nodes {
		all = append(all, cluster.Agent{Node: node})
	}
	return all, f.probe(ctx)
}

func (f *fakeSource) StreamRecords(ctx context.Context, a cluster.Agent, q flow.Query, onRecord func(flow.Record) error) error {
	for next, isFirst := f.started, true; task.Sleep(ctx, time.Second); isFirst = false {
		if now := f.current(); now.isReset {
			return nil
		} else if now.delay >= requestTimeout || now.silentNode == a.Node {
			task.Sleep(ctx, requestTimeout)
			return errors.New("timed out")
		}
		var records []flow.Record
		state := f.current()
		for ; next.Before(time.Now()); next = next.Add(time.Second) {
			if at := next.Add(state.clockError); !at.Before(q.Since) {
				records = append(records, flow.Record{Node: a.Node, Time: at, Open: next.Equal(f.started)})
			}
		}
		if now := time.Now().Add(state.clockError); isFirst {
			coverage := flow.Record{Time: now, Coverage: &flow.Coverage{Since: f.started, Records: len(records), Problem: state.problem}}
			if (len(records) == 0 || !records[0].Open) && !now.Before(q.Since) {
				records = append(records, flow.Record{Node: a.Node, Time: now, Open: true})
			}
			records = slices.Insert(records, 0, coverage)
		}
		for _, r := range records {
			if err := onRecord(r); err != nil {
				return err
			}
		}
		if !q.Follow {
			return nil
		}
	}
	return ctx.Err()
}

func startMonitor(t *testing.T) (*monitor, *fakeSource) {
	m, f := &monitor{}, &fakeSource{started: time.Now().Add(-time.Hour), received: map[string]int{}}
	f.set(fault{})
	if !m.Sources().IsLoading {
		t.Error("got a complete state before the first query")
	}
	go m.run(t.Context(), f, func(r flow.Record) {
		f.mu.Lock()
		defer f.mu.Unlock()
		if r.Open {
			f.lastOpen = time.Now()
		} else {
			f.received[fmt.Sprint(r.Node, r.Time.Sub(f.started))]++
		}
	})
	time.Sleep(10*time.Second + time.Millisecond)
	return m, f
}

// checkComplete checks that nothing is reported, and that each record up to a few seconds ago has arrived once.
func checkComplete(t *testing.T, m *monitor, f *fakeSource) {
	t.Helper()
	if s := m.Sources(); s.APIServerOutage != nil || s.SilentNodes != nil || s.IsLoading || !s.CompleteSince.Equal(f.started) {
		t.Errorf("got %+v, want complete records", s)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	for age := time.Duration(0); age < time.Since(f.started)-3*time.Second; age += time.Second {
		for _, node := range f.nodes {
			if got := f.received[fmt.Sprint(node, age)]; got != 1 {
				t.Fatalf("got the record of %s at %s %d times, want once", node, age, got)
			}
		}
	}
}

func TestAPIServerOutageIsOneLastingNoticeThatBlamesNoNode(t *testing.T) {
	for cause, outage := range map[string]fault{
		"connection reset by peer": {isReset: true}, "requests time out": {delay: time.Hour}, "no response within 5s": {delay: 7 * time.Second},
	} {
		for length := 5 * time.Minute; length < 5*time.Minute+15*time.Second; length += time.Second {
			synctest.Test(t, func(t *testing.T) {
				m, f := startMonitor(t)
				f.set(outage)
				for start := time.Now(); time.Since(start) < length+time.Minute; time.Sleep(time.Second) {
					s, elapsed := m.Sources(), time.Since(start)
					if elapsed == length {
						f.set(fault{})
					}
					isReported := s.APIServerOutage != nil && s.APIServerOutage.Cause == cause && s.APIServerOutage.Since.Sub(start) <= probeInterval
					if s.SilentNodes != nil || elapsed > 15*time.Second && elapsed < length && !isReported {
						t.Fatalf("after %s of %s: got %+v and %+v, want %q since the start", elapsed, length, s.APIServerOutage, s.SilentNodes, cause)
					}
				}
				checkComplete(t, m, f)
			})
		}
	}
}

func TestSilentNodeIsNamedUntilItReturnsOrIsRemoved(t *testing.T) {
	for _, end := range []fault{{}, {nodes: []string{"a", "c"}, silentNode: "b"}} {
		synctest.Test(t, func(t *testing.T) {
			m, f := startMonitor(t)
			f.set(fault{silentNode: "b"})
			time.Sleep(20 * time.Second)
			first := m.Sources().SilentNodes
			for range 600 {
				if s := m.Sources(); len(first) != 1 || first[0].Node != "b" || !slices.Equal(s.SilentNodes, first) || s.IsLoading {
					t.Fatalf("got %+v, want only b, as at first: %+v", s, first)
				}
				time.Sleep(time.Second)
			}
			f.set(end)
			time.Sleep(20 * time.Second)
			checkComplete(t, m, f)
		})
	}
}

func TestOpenConnectionStaysInTheShortestTimeRange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, f := startMonitor(t)
		for range 100 {
			f.mu.Lock()
			age := time.Since(f.lastOpen)
			f.mu.Unlock()
			if age > 5*time.Minute {
				t.Fatalf("the open connection was last reported %s ago", age)
			}
			time.Sleep(10 * time.Second)
		}
	})
}

func TestLimitationsDescribeThePresent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, f := startMonitor(t)
		f.set(fault{isReset: true})
		time.Sleep(10 * time.Second)
		for _, step := range []struct {
			problem string
			within  time.Duration
		}{{"not started", 15 * time.Second}, {"", 30 * time.Second}, {"cannot record", 5 * time.Minute}} {
			f.set(fault{problem: step.problem})
			time.Sleep(step.within)
			if got := strings.TrimPrefix(strings.Join(m.Sources().Limitations, ""), "a, b: "); got != step.problem {
				t.Fatalf("got the limitation %q, want %q", got, step.problem)
			}
		}
	})
}

func TestRecordsArriveAfterANodesClockIsSetBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, f := startMonitor(t)
		f.set(fault{clockError: time.Hour})
		time.Sleep(10 * time.Second)
		f.set(fault{isReset: true})
		time.Sleep(10 * time.Second)
		f.set(fault{})
		time.Sleep(time.Minute)
		s := m.Sources()
		f.mu.Lock()
		defer f.mu.Unlock()
		if got := f.received[fmt.Sprint("a", time.Since(f.started).Truncate(time.Second)-5*time.Second)]; got != 1 || s.SilentNodes != nil {
			t.Errorf("got a new record %d times and the silent nodes %v, want once and none", got, s.SilentNodes)
		}
	})
}

func TestClosedStreamIsNotLive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, f := startMonitor(t)
		f.set(fault{isReset: true})
		time.Sleep(time.Second) // the streams have ended, and the next probe is not due yet
		if s := m.Sources(); !s.IsLoading && s.APIServerOutage == nil {
			t.Errorf("got %+v, want an incomplete state", s)
		}
	})
}
