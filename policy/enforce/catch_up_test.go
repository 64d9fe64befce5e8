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

// countingSource is a fake watch that counts catch-up calls, and handles each call with its respond function.
type countingSource struct {
	calls   *atomic.Int64
	respond func(context.Context) error
}

func (c countingSource) CatchUpAll(ctx context.Context) error { c.calls.Add(1); return c.respond(ctx) }

func (c countingSource) CatchUpIn(ctx context.Context, _ string) error { return c.CatchUpAll(ctx) }

func (c countingSource) CatchUpNamespaces(ctx context.Context) error { return c.CatchUpAll(ctx) }

func (c countingSource) CatchUpNamespace(ctx context.Context, _ string) error {
	return c.CatchUpAll(ctx)
}

func respondAtOnce(context.Context) error { return nil }

func neverRespond(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }

// startBarrier starts a label barrier and its enforcer. It must be called in a synctest bubble.
func startBarrier(t *testing.T, sources Sources, nodes int) (*labelBarrier, *Enforcer) {
	t.Helper()
	e := New(slog.New(slog.DiscardHandler), &memoryTable{}, Options{})
	o := newLabelBarrier(e.log, e, newPodIPFilter(), sources, func() int { return nodes })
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
func (b *labelBarrier) deferPodChange(name string, namespaces ...string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	p := identity.Pod{Namespace: "shop", Name: name, UID: "u"}
	b.deferChange(p.Key(), deferredChange{pod: &p, mustSync: compile.Stake{Namespaces: namespaces}})
}

// TestLabelChurnCausesFewQueries checks that 1,000 label changes per second cause only a few API queries per second
// from a node, and even fewer in a large cluster.
func TestLabelChurnCausesFewQueries(t *testing.T) {
	for nodes, maxQueries := range map[int]int64{1: 20 + 5, 1000: 2*5 + 5} {
		synctest.Test(t, func(t *testing.T) {
			var asked atomic.Int64
			source := countingSource{&asked, respondAtOnce}
			o, _ := startBarrier(t, Sources{source, source, source}, nodes)
			const seconds = 10
			for i := range seconds * 1000 {
				o.deferPodChange(fmt.Sprint("pod", i%100), fmt.Sprint("ns", i%3))
				time.Sleep(time.Millisecond)
			}
			if n := asked.Load() / seconds; n < 1 || n > maxQueries {
				t.Errorf("%d nodes: got %d queries per second, want at most %d", nodes, n, maxQueries)
			}
		})
	}
}

// TestPodWithConstantLabelChangesIsNotDeferredForever checks that constantly changing one label of a pod does not keep
// its other labels from being applied.
func TestPodWithConstantLabelChangesIsNotDeferredForever(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var asked atomic.Int64
		source := countingSource{&asked, func(ctx context.Context) error { time.Sleep(20 * time.Millisecond); return nil }}
		o, e := startBarrier(t, Sources{source, source, source}, 1)
		for i := range 1000 {
			o.mu.Lock()
			p := identity.Pod{Namespace: "shop", Name: "p", UID: "u", Labels: map[string]string{"quarantine": "1", "n": fmt.Sprint(i)}}
			o.deferChange(p.Key(), deferredChange{pod: &p})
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

// TestStuckAPIQueryDelaysOnlyDependentLabelChanges checks that an API query without a response delays only the label
// changes that depend on it. After maxLabelDelay those changes are applied too, and a problem is reported.
func TestStuckAPIQueryDelaysOnlyDependentLabelChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var asked atomic.Int64
		o, _ := startBarrier(t, Sources{countingSource{&asked, neverRespond}, countingSource{&asked, respondAtOnce}, countingSource{&asked, respondAtOnce}}, 1)
		o.deferPodChange("slow", "other")
		o.deferPodChange("fast")
		slow, fast := identity.PodKey{Namespace: "shop", Name: "slow"}, identity.PodKey{Namespace: "shop", Name: "fast"}
		time.Sleep(time.Second) // the two changes may be queried in separate rounds
		synctest.Wait()
		if !o.hasDeferred(slow) || o.hasDeferred(fast) {
			t.Errorf("got deferred: slow %t, fast %t; want true, false", o.hasDeferred(slow), o.hasDeferred(fast))
		}
		o.deferPodChange("fast") // a later change does not wait for the stuck query either
		time.Sleep(maxLabelDelay - 2*time.Second)
		synctest.Wait()
		if !o.hasDeferred(slow) || o.hasDeferred(fast) || len(o.Problems()) > 0 {
			t.Errorf("before the limit: got deferred: slow %t, fast %t, problems %v; want true, false, none", o.hasDeferred(slow), o.hasDeferred(fast), o.Problems())
		}
		time.Sleep(2 * time.Second)
		synctest.Wait()
		if o.hasDeferred(slow) || len(o.Problems()) != 1 {
			t.Errorf("after the limit: got deferred %t, problems %v; want false and one problem", o.hasDeferred(slow), o.Problems())
		}
	})
}

// TestStartupWaitsForPolicyWatches checks that the enforcer does not write until the policies are at least as recent as
// the pods. It waits indefinitely if the API server is unreachable, but only until startupCatchUpTimeout if a watch
// merely lags.
func TestStartupWaitsForPolicyWatches(t *testing.T) {
	lagging := func(ctx context.Context) error {
		<-ctx.Done()
		return fmt.Errorf("%w: %w", policy.ErrBehind, ctx.Err())
	}
	for name, c := range map[string]struct {
		respond      func(context.Context) error
		wantComplete bool
		elapsed      time.Duration
	}{
		"watch is up to date":            {respondAtOnce, true, time.Second},
		"API server does not respond":    {neverRespond, false, time.Hour},
		"API server refuses connections": {func(context.Context) error { return errors.New("connection refused") }, false, time.Hour},
		"watch lags past the timeout":    {lagging, true, startupCatchUpTimeout + time.Second},
		"watch lags before the timeout":  {lagging, false, startupCatchUpTimeout - time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var asked atomic.Int64
				o, e := startBarrier(t, Sources{countingSource{&asked, c.respond}, upToDateSource{}, upToDateSource{}}, 1)
				ctx, cancel := context.WithCancel(t.Context())
				done := make(chan error)
				go func() { done <- o.completeStartup(ctx) }()
				time.Sleep(c.elapsed)
				synctest.Wait()
				if e.Completed() != c.wantComplete {
					t.Errorf("Completed: got %t, want the opposite", e.Completed())
				}
				cancel()
				if err := <-done; err != nil {
					t.Error(err)
				}
			})
		})
	}
}
