package enforce

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
)

const queryTime = 10 * time.Millisecond

// queryLog is a set of fake watches that record each query, and respond with err after queryTime. A query ends
// when its context is canceled. A plain sleep would never end after the test returns, because synctest stops the clock.
type queryLog struct {
	mu      sync.Mutex
	queries []string
	err     error
}

func (l *queryLog) record(ctx context.Context, query string) error {
	l.mu.Lock()
	l.queries = append(l.queries, query)
	err := l.err
	l.mu.Unlock()
	if !task.Sleep(ctx, queryTime) {
		return ctx.Err()
	}
	return err
}

func (l *queryLog) failWith(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.err = err
}

func (l *queryLog) take() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	defer func() { l.queries = nil }()
	return slices.Sorted(slices.Values(l.queries))
}

func (l *queryLog) CatchUpAll(ctx context.Context) error        { return l.record(ctx, "all") }
func (l *queryLog) CatchUpNamespaces(ctx context.Context) error { return l.record(ctx, "namespaces") }

func (l *queryLog) CatchUpIn(ctx context.Context, n string) error {
	return l.record(ctx, "policies "+n)
}

func (l *queryLog) CatchUpNamespace(ctx context.Context, n string) error {
	return l.record(ctx, "namespace "+n)
}

// startThrottledGate returns the gate of a node in a cluster of 1,000 nodes, whose barrier has used up its burst.
func startThrottledGate(t *testing.T) (gate, *queryLog) {
	log := &queryLog{}
	b, e := startBarrier(t, Sources{log, log, log}, 1000)
	e.Update(putBaseInput)
	e.MarkSynced()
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
	b.deferChange(keyOfPod(p.Key()), deferredChange{pod: &p, mustSync: compile.SyncScope{Namespaces: []string{"data", "shop"}}})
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
		if err := g.enforcer.Query(t.Context(), func(c *compile.Compiler) { applied = c.SameLabels(relabeled) }); err != nil || !applied {
			t.Errorf("got applied %t and error %v, want the latest labels", applied, err)
		}
	})
}

func TestFailedADDLeavesLabelsToBarrier(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, log := startThrottledGate(t)
		log.failWith(errors.New("connection refused"))
		pod := deferStartingPod(g.barrier, "1")
		if err := g.Prepare(t.Context(), testAttachment.Pod)(testAttachment); !errors.Is(err, cni.ErrUnavailable) {
			t.Errorf("ADD: got %v, want %v", err, cni.ErrUnavailable)
		}
		synctest.Wait()
		if !g.barrier.hasDeferred(pod.Key()) {
			t.Error("the labels were applied without confirmation")
		}
		log.failWith(nil)
		time.Sleep(time.Minute)
		synctest.Wait()
		if g.barrier.hasDeferred(pod.Key()) {
			t.Error("the labels are still deferred after a minute")
		}
	})
}

func TestCanceledADDLeavesLabelsToBarrier(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, _ := startThrottledGate(t)
		pod := deferStartingPod(g.barrier, "1")
		ctx, cancel := context.WithTimeout(t.Context(), queryTime/2)
		defer cancel()
		start := time.Now()
		if err := g.barrier.catchUpFor(ctx, pod.Key()); !errors.Is(err, context.DeadlineExceeded) || time.Since(start) != queryTime/2 {
			t.Errorf("got %v after %v, want %v after %v", err, time.Since(start), context.DeadlineExceeded, queryTime/2)
		}
		synctest.Wait()
		if !g.barrier.hasDeferred(pod.Key()) {
			t.Error("the labels were applied without confirmation")
		}
	})
}

func TestADDQueriesItsOwnNamespaceBesideAClusterWideList(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, log := startThrottledGate(t)
		var names []string
		for i := range maxPerNamespaceQueries {
			names = append(names, fmt.Sprint("team", i))
		}
		g.barrier.deferPodChange("api", names...)
		err := g.barrier.catchUpFor(t.Context(), identity.PodKey{Namespace: "shop", Name: "api"})
		if got, want := log.take(), []string{"all", "all", "namespace shop", "policies shop"}; err != nil || !slices.Equal(got, want) {
			t.Errorf("got the queries %q and error %v, want %q", got, err, want)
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
			e.MarkSynced()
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

// startNodeThatAllowsPeers returns the gate of node n1, on which a policy in the namespace shop allows all pods of that
// namespace.
func startNodeThatAllowsPeers(t *testing.T) (gate, *queryLog) {
	log := &queryLog{}
	b, e := startBarrier(t, Sources{log, log, log}, 1)
	e.Update(func(c *compile.Compiler) {
		putBaseInput(c)
		c.PutPod(identity.Pod{Namespace: "shop", Name: "db", UID: "u0"})
		c.PutAttachment(compile.Attachment{Pod: identity.PodKey{Namespace: "shop", Name: "db"}, Interface: "kith-db", Addresses: []netip.Addr{netip.MustParseAddr("10.244.1.99")}})
		rule := policy.Rule{Peers: []policy.Peer{{OwnNamespace: true, Pods: labels.Everything()}}, AllPorts: true}
		c.PutPolicy(policy.Policy{Namespace: "shop", Name: "own", Subject: labels.Everything(), Ingress: &policy.Rules{rule}})
		b.setNode("n1")
		b.enable()
	})
	e.MarkSynced()
	return gate{enforcer: e, barrier: b}, log
}

func (g gate) deliverPod(node, version string, addresses ...netip.Addr) {
	p := identity.Pod{Namespace: "shop", Name: "api", UID: "u1", Node: node, Addresses: addresses, Labels: map[string]string{"version": version}}
	g.enforcer.Update(func(c *compile.Compiler) { g.barrier.applyPods(identity.PodChange{Put: []identity.Pod{p}}, c) })
	time.Sleep(time.Second)
}

func TestNewPodIsCheckedOnce(t *testing.T) {
	for name, start := range map[string]func(*testing.T, gate){
		"remote":                 func(_ *testing.T, g gate) { g.deliverPod("n2", "1") },
		"IP from another plugin": func(_ *testing.T, g gate) { g.deliverPod("n1", "1", netip.MustParseAddr("10.244.1.50")) },
		"local": func(t *testing.T, g gate) {
			g.deliverPod("n1", "1")
			if err := g.Prepare(t.Context(), testAttachment.Pod)(testAttachment); err != nil {
				t.Error(err)
			}
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			g, log := startNodeThatAllowsPeers(t)
			g.deliverPod("", "1")
			start(t, g)
			got, want := log.take(), []string{"all", "namespace shop", "policies shop"}
			if deferred := g.barrier.hasDeferred(identity.PodKey{Namespace: "shop", Name: "api"}); deferred || !slices.Equal(got, want) {
				t.Errorf("%s: got deferred %t after the queries %q, want false after %q", name, deferred, got, want)
			}
		})
	}
}

// TestADDFinishesIfPodArrivesAfterItsQueries covers a static pod, whose mirror pod may be created at any point of ADD.
func TestADDFinishesIfPodArrivesAfterItsQueries(t *testing.T) {
	for _, beforeOpen := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			g, _ := startNodeThatAllowsPeers(t)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			open := g.Prepare(ctx, testAttachment.Pod)
			time.Sleep(time.Second)
			if beforeOpen {
				g.deliverPod("n1", "1")
			}
			opened := make(chan error)
			go func() { opened <- open(testAttachment) }()
			synctest.Wait()
			if !beforeOpen {
				g.deliverPod("n1", "1")
			}
			if err := <-opened; err != nil {
				t.Errorf("pod arrives before the veth is ready %t: %v", beforeOpen, err)
			}
		})
	}
}

func TestADDWaitsForEgressGateways(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, _ := startNodeThatAllowsPeers(t)
		gateways := &queryLog{err: errors.New("the watch is behind")}
		g.barrier.egressGateways = gateways
		g.deliverPod("n1", "1")
		if err := g.Prepare(t.Context(), testAttachment.Pod)(testAttachment); !errors.Is(err, cni.ErrUnavailable) {
			t.Errorf("while the watch is behind: got %v, want %v", err, cni.ErrUnavailable)
		}
		gateways.failWith(nil)
		if err := g.Prepare(t.Context(), testAttachment.Pod)(testAttachment); err != nil {
			t.Errorf("after it has caught up: %v", err)
		}
	})
}
