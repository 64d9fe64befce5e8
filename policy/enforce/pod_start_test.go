package enforce

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
)

const queryTime = 10 * time.Millisecond

// queryLog is a set of fake watches that record each query, and respond with err after queryTime.
type queryLog struct {
	mu      sync.Mutex
	queries []string
	err     error
}

func (l *queryLog) record(query string) error {
	l.mu.Lock()
	l.queries = append(l.queries, query)
	l.mu.Unlock()
	time.Sleep(queryTime)
	return l.err
}

func (l *queryLog) take() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	defer func() { l.queries = nil }()
	return slices.Sorted(slices.Values(l.queries))
}

func (l *queryLog) CatchUpIn(_ context.Context, n string) error { return l.record("policies " + n) }
func (l *queryLog) CatchUpAll(context.Context) error            { return l.record("all") }
func (l *queryLog) CatchUpNamespace(_ context.Context, n string) error {
	return l.record("namespace " + n)
}
func (l *queryLog) CatchUpNamespaces(context.Context) error { return l.record("namespaces") }

// startThrottledGate returns the gate of a node in a cluster of 1,000 nodes, whose barrier has used up its burst.
func startThrottledGate(t *testing.T) (gate, *queryLog) {
	log := &queryLog{}
	b, e := startBarrier(t, Sources{log, log, log}, 1000)
	e.Update(putBaseInput)
	e.Complete()
	synctest.Wait()
	for i := range burstRounds {
		b.deferPodChange(fmt.Sprint("other", i))
		time.Sleep(2 * queryTime)
	}
	if got := log.take(); len(got) != 2*burstRounds {
		t.Fatalf("got the queries %q, want two for each of %d changes, without a pause", got, burstRounds)
	}
	return gate{enforcer: e, barrier: b}, log
}

func deferStartingPod(b *labelBarrier, version string) identity.Pod {
	b.mu.Lock()
	defer b.mu.Unlock()
	p := identity.Pod{Namespace: "shop", Name: "api", UID: "u1", Labels: map[string]string{"version": version}}
	b.deferChange(p.Key(), deferredChange{pod: &p, mustSync: compile.Stake{Namespaces: []string{"data", "shop"}}})
	return p
}

func TestADDSharesOneCheckWithThrottledBarrier(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, log := startThrottledGate(t)
		deferStartingPod(g.barrier, "1")
		start := time.Now()
		open := g.Prepare(t.Context(), testAttachment.Pod)
		time.Sleep(queryTime / 2)
		deferStartingPod(g.barrier, "1") // a status update
		if err := open(testAttachment); err != nil || time.Since(start) != queryTime {
			t.Errorf("ADD: got %v after %v, want success after %v", err, time.Since(start), queryTime)
		}
		time.Sleep(time.Minute)
		if got, want := log.take(), []string{"all", "namespace shop", "policies data", "policies shop"}; !slices.Equal(got, want) {
			t.Errorf("got the queries %q, want %q", got, want)
		}
	})
}

func TestADDConfirmsOnlyLabelsThatPrecedeItsQueries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, _ := startThrottledGate(t)
		deferStartingPod(g.barrier, "1")
		start := time.Now()
		open := g.Prepare(t.Context(), testAttachment.Pod)
		time.Sleep(queryTime / 2)
		relabeled := deferStartingPod(g.barrier, "2")
		if err := open(testAttachment); err != nil || time.Since(start) != 2*queryTime {
			t.Errorf("ADD: got %v after %v, want success after a second check, at %v", err, time.Since(start), 2*queryTime)
		}
		var applied bool
		if err := g.enforcer.Ask(t.Context(), func(c *compile.Compiler) { applied = c.SameLabels(relabeled) }); err != nil || !applied {
			t.Errorf("got applied %t and error %v, want the latest labels", applied, err)
		}
	})
}

func TestFailedADDLeavesLabelsToBarrier(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, log := startThrottledGate(t)
		log.err = errors.New("connection refused")
		pod := deferStartingPod(g.barrier, "1")
		if err := g.Prepare(t.Context(), testAttachment.Pod)(testAttachment); !errors.Is(err, cni.ErrUnavailable) {
			t.Errorf("ADD: got %v, want %v", err, cni.ErrUnavailable)
		}
		synctest.Wait()
		if !g.barrier.hasDeferred(pod.Key()) {
			t.Error("the labels were applied without confirmation")
		}
		time.Sleep(time.Minute)
		synctest.Wait()
		if g.barrier.hasDeferred(pod.Key()) {
			t.Error("the labels are still deferred after a minute")
		}
	})
}

func TestManyPoliciesAreListedByNamespace(t *testing.T) {
	const namespaces = maxPerNamespaceQueries + 2
	for policies, want := range map[int]int{namespaces*policiesPerQuery - 1: 3, namespaces * policiesPerQuery: 2 + namespaces} {
		synctest.Test(t, func(t *testing.T) {
			log := &queryLog{}
			b, e := startBarrier(t, Sources{log, log, log}, 1)
			e.Update(func(c *compile.Compiler) {
				for i := range policies {
					c.PutPolicy(policy.Policy{Namespace: "far", Name: fmt.Sprint(i)})
				}
			})
			e.Complete()
			synctest.Wait()
			var names []string
			for i := range namespaces {
				names = append(names, fmt.Sprint("team", i))
			}
			b.deferPodChange("monitor", names...)
			time.Sleep(time.Second)
			if got := log.take(); len(got) != want {
				t.Errorf("%d policies: got the queries %q, want %d", policies, got, want)
			}
		})
	}
}
