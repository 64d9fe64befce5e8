package enforce

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/task"
)

// countingSource is a fake watch that counts catch-up calls, and responds with respond.
type counting struct {
	asked *atomic.Int64
	ask   func(context.Context) error
}

func (c counting) CatchUpAll(ctx context.Context) error { c.asked.Add(1); return c.ask(ctx) }

func (c counting) CatchUpIn(ctx context.Context, _ string) error { return c.CatchUpAll(ctx) }

func (c counting) CatchUpNamespaces(ctx context.Context) error { return c.CatchUpAll(ctx) }

func (c counting) CatchUpNamespace(ctx context.Context, _ string) error { return c.CatchUpAll(ctx) }

func answered(context.Context) error { return nil }

func never(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }

// startBarrier starts a label barrier and its enforcer. It must be called in a synctest bubble.
func running(t *testing.T, sources Sources, nodes int) (*order, *Enforcer) {
	t.Helper()
	e := New(slog.New(slog.DiscardHandler), &memoryTable{}, Options{})
	o := newOrder(e.log, e, newScreen(), sources, func() int { return nodes })
	for _, f := range []task.Func{e.Run, o.run} {
		go func() {
			if err := f(t.Context()); err != nil {
				t.Error(err)
			}
		}()
	}
	return o, e
}

// deferPodChange defers a label change of a pod until the policies of the given namespaces have caught up.
func (o *order) stake(name string, namespaces ...string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	p := identity.Pod{Namespace: "shop", Name: name, UID: "u"}
	o.hold(p.Key(), heldChange{pod: &p, stake: compile.Stake{Namespaces: namespaces}})
}

// TestLabelChurnCausesFewQueries checks that 1,000 label changes per second cause only a few queries per second, and
// fewer in a large cluster.
func TestLabelChurnIsBounded(t *testing.T) {
	for nodes, most := range map[int]int64{1: 20 + 5, 1000: 2*5 + 5} {
		synctest.Test(t, func(t *testing.T) {
			var asked atomic.Int64
			source := counting{&asked, answered}
			o, _ := running(t, Sources{source, source, source}, nodes)
			const seconds = 10
			for i := range seconds * 1000 {
				o.stake(fmt.Sprint("pod", i%100), fmt.Sprint("ns", i%3))
				time.Sleep(time.Millisecond)
			}
			if n := asked.Load() / seconds; n < 1 || n > most {
				t.Errorf("%d nodes: %d questions a second, want at most %d", nodes, n, most)
			}
		})
	}
}

// TestChurningPodIsNotDeferredForever checks that constantly changing one label of a pod does not keep its other labels
// from being applied.
func TestChurningPodIsNotHeldForEver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var asked atomic.Int64
		source := counting{&asked, func(ctx context.Context) error { time.Sleep(20 * time.Millisecond); return nil }}
		o, e := running(t, Sources{source, source, source}, 1)
		for i := range 1000 {
			o.mu.Lock()
			p := identity.Pod{Namespace: "shop", Name: "p", UID: "u", Labels: map[string]string{"quarantine": "1", "n": fmt.Sprint(i)}}
			o.hold(p.Key(), heldChange{pod: &p})
			o.mu.Unlock()
			time.Sleep(time.Millisecond)
		}
		known := make(chan bool, 1)
		e.Update(func(c *compile.Compiler) {
			_, ok := c.Known(identity.PodKey{Namespace: "shop", Name: "p"})
			known <- ok
		})
		if !<-known {
			t.Error("the pod has none of its labels after a second")
		}
		time.Sleep(time.Minute) // let all queries finish
	})
}

// TestStuckQueryDelaysOnlyItsOwnChanges checks that while one query gets no response, changes that need only other
// queries are applied. After maxLabelDelay all changes are applied, and a problem is reported.
func TestNobodyWaitsForAnothersAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var asked atomic.Int64
		o, _ := running(t, Sources{counting{&asked, never}, counting{&asked, answered}, counting{&asked, answered}}, 1)
		o.stake("slow", "other")
		o.stake("fast")
		slow, fast := identity.PodKey{Namespace: "shop", Name: "slow"}, identity.PodKey{Namespace: "shop", Name: "fast"}
		time.Sleep(time.Second) // the two changes may be queried in separate rounds
		synctest.Wait()
		if !o.holds(slow) || o.holds(fast) {
			t.Errorf("held: slow %t, fast %t", o.holds(slow), o.holds(fast))
		}
		o.stake("fast") // a later change does not wait for the stuck query either
		time.Sleep(orderLimit - 2*time.Second)
		synctest.Wait()
		if !o.holds(slow) || o.holds(fast) || len(o.Problems()) > 0 {
			t.Errorf("before the limit: held: slow %t, fast %t; problems %v", o.holds(slow), o.holds(fast), o.Problems())
		}
		time.Sleep(2 * time.Second)
		synctest.Wait()
		if o.holds(slow) || len(o.Problems()) != 1 {
			t.Errorf("after the limit: held: %t; problems %v", o.holds(slow), o.Problems())
		}
	})
}

// TestStartupWaitsForPolicyWatches checks that the enforcer does not write until the policies are at least as recent as
// the pods. Without an API server it waits indefinitely, but for a lagging watch only until startupCatchUpTimeout.
func TestStartKnowsAllPolicies(t *testing.T) {
	behind := func(ctx context.Context) error {
		<-ctx.Done()
		return fmt.Errorf("%w: %w", policy.ErrBehind, ctx.Err())
	}
	for name, c := range map[string]struct {
		ask     func(context.Context) error
		writes  bool
		waiting time.Duration
	}{
		"answered":       {answered, true, time.Second},
		"no answer":      {never, false, time.Hour},
		"refused":        {func(context.Context) error { return errors.New("connection refused") }, false, time.Hour},
		"behind":         {behind, true, startLimit + time.Second},
		"behind for now": {behind, false, startLimit - time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var asked atomic.Int64
				o, e := running(t, Sources{counting{&asked, c.ask}, upToDate{}, upToDate{}}, 1)
				ctx, cancel := context.WithCancel(t.Context())
				done := make(chan error)
				go func() { done <- o.complete(ctx) }()
				time.Sleep(c.waiting)
				synctest.Wait()
				if e.Completed() != c.writes {
					t.Errorf("writes: %t", e.Completed())
				}
				cancel()
				if err := <-done; err != nil {
					t.Error(err)
				}
			})
		})
	}
}
