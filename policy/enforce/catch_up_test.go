package enforce

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/random"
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
	b.deferChange(keyOfPod(p.Key()), deferredChange{pod: &p, mustSync: compile.SyncScope{Namespaces: namespaces}})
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

// TestRoundsForNewPodsShareTheClustersRate creates 100 pods per second in a cluster of 1,000 nodes. Each pod is a peer
// of one group of nodes, which includes this node for some of them. All nodes together must use the cluster's rate of
// rounds, and not exceed it.
func TestRoundsForNewPodsShareTheClustersRate(t *testing.T) {
	const nodes, seconds = 1000, 60
	for _, tt := range []struct{ groups, nodesPerGroup int }{{1, 100}, {1, 1000}, {4, 50}, {20, 50}} {
		synctest.Test(t, func(t *testing.T) {
			var rounds, others atomic.Int64
			other := countingSource{&others, respondAtOnce}
			b, e := startBarrier(t, Sources{other, countingSource{&rounds, respondAtOnce}, other}, nodes)
			e.Update(func(c *compile.Compiler) { putPeerGroups(c, tt.groups, tt.nodesPerGroup); b.enable() })
			create := func(from, to int) {
				for i := from; i < to; i++ {
					p := identity.Pod{Namespace: "shop", Name: fmt.Sprint("new", i), UID: "u", Node: "far", Labels: map[string]string{
						"peer": fmt.Sprint(i % tt.groups), "apps.kubernetes.io/pod-index": fmt.Sprint(i),
					}}
					for range 2 { // the second event is a status update
						e.Update(func(c *compile.Compiler) { b.applyPods(identity.PodChange{Put: []identity.Pod{p}}, c) })
					}
					time.Sleep(10 * time.Millisecond)
				}
			}
			create(0, 100*seconds/2) // uses up the burst
			before := rounds.Load()
			create(100*seconds/2, 100*seconds)
			if rate := int(rounds.Load()-before) * tt.groups * tt.nodesPerGroup / (seconds / 2); rate < 400 || rate > 550 {
				t.Errorf("%+v: got %d rounds per second from all nodes, want about 500", tt, rate)
			}
		})
	}
}

func TestLabelsAddedDuringRoundWaitAgainOnlyIfTheyMayWidenAccess(t *testing.T) {
	for key, wantDeferred := range map[string]bool{"topology.kubernetes.io/zone": false, "admin": true} {
		c := compiletest.CompilerOf(compiletest.Input{})
		putPeerGroups(c, 1, 1)
		admins := policy.Peer{OwnNamespace: true, Pods: labels.Set{"admin": "a"}.AsSelector()}
		c.PutPolicy(policy.Policy{Namespace: "shop", Name: "admins", Subject: labels.Everything(), Ingress: &policy.Rules{{Peers: []policy.Peer{admins}, AllPorts: true}}})
		b := newLabelBarrier(slog.New(slog.DiscardHandler), &Enforcer{}, newPodIPFilter(), upToDateSources(), func() int { return 1 })
		b.enable()
		p := identity.Pod{Namespace: "shop", Name: "new", UID: "u", Labels: map[string]string{"peer": "0"}}
		b.applyPods(identity.PodChange{Put: []identity.Pod{p}}, c)
		if len(b.startRound()) != 1 {
			t.Fatal("the new pod was not deferred")
		}
		p.Labels = map[string]string{"peer": "0", key: "a"}
		b.applyPods(identity.PodChange{Put: []identity.Pod{p}}, c)
		b.startRound()
		b.applyOldestRound(c)
		if b.hasDeferred(p.Key()) != wantDeferred || c.SameLabels(p) == wantDeferred {
			t.Errorf("label %s: got deferred %t and applied %t, want deferred %t", key, b.hasDeferred(p.Key()), c.SameLabels(p), wantDeferred)
		}
	}
}

// putPeerGroups adds groups of pods, each pod on a node of its own, and a policy per group that allows the pods with
// the label peer=GROUP. The local pod is in group 0.
func putPeerGroups(c *compile.Compiler, groups, size int) {
	putBaseInput(c)
	for g := range groups {
		member := labels.Set{"group": fmt.Sprint(g)}
		peer := policy.Peer{OwnNamespace: true, Pods: labels.Set{"peer": fmt.Sprint(g)}.AsSelector()}
		c.PutPolicy(policy.Policy{
			Namespace: "shop", Name: fmt.Sprint("group", g), Subject: member.AsSelector(),
			Ingress: &policy.Rules{{Peers: []policy.Peer{peer}, AllPorts: true}},
		})
		for n := g * size; n < (g+1)*size; n++ {
			p := identity.Pod{Namespace: "shop", Name: fmt.Sprint("member", n), UID: "u1", Node: fmt.Sprint("node", n), Labels: member}
			if n == 0 {
				p.Name = testAttachment.Pod.Name
			}
			c.PutPod(p)
		}
	}
	c.PutAttachment(ConvertAttachment(testAttachment))
}

// TestSyncEstimateCountsEveryNodeThatDefersANewPod compares one node's estimate with the decisions of all nodes. An
// estimate that is too low would let the nodes exceed the cluster's rate of rounds.
func TestSyncEstimateCountsEveryNodeThatDefersANewPod(t *testing.T) {
	deferred := 0
	for seed := range testscale.Seeds(t, 200) {
		c := random.Cluster(random.New(seed))
		var compilers []*compile.Compiler
		for _, n := range c.Nodes {
			in := compiletest.NodeInput(c, n.Name)
			in.Pods = slices.Clone(in.Pods)
			for i := range in.Pods {
				in.Pods[i].Node = nodeOfPod(in, in.Pods[i])
			}
			compilers = append(compilers, compiletest.CompilerOf(in))
		}
		for _, p := range c.Pods {
			p.Name += "-replica"
			want := 0
			for _, compiler := range compilers {
				if _, defers := compiler.PodSyncScope(p); defers {
					want++
				}
			}
			if got, ok := compilers[0].CountNodesNeedingSync(p); !ok || got < want {
				t.Fatalf("seed %d, pod %s: got %d nodes (%t), want at least %d", seed, p.Key(), got, ok, want)
			}
			deferred += want
		}
	}
	if deferred == 0 {
		t.Error("got no deferred pod, want some")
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
			o.deferChange(keyOfPod(p.Key()), deferredChange{pod: &p})
			o.mu.Unlock()
			time.Sleep(time.Millisecond)
		}
		known := make(chan bool, 1)
		e.Update(func(c *compile.Compiler) {
			_, ok := c.KnownPod(identity.PodKey{Namespace: "shop", Name: "p"})
			known <- ok
		})
		if !<-known {
			t.Error("the pod has none of its labels after a second")
		}
		time.Sleep(time.Minute) // let all queries finish
	})
}

// TestStoppingBarrierAppliesNoUnconfirmedChange stops the barrier before the enforcer, as the agent does.
func TestStoppingBarrierAppliesNoUnconfirmedChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		source := countingSource{&atomic.Int64{}, neverRespond}
		e := New(slog.New(slog.DiscardHandler), &memoryTable{}, Options{})
		b := newLabelBarrier(e.log, e, newPodIPFilter(), Sources{source, source, source}, func() int { return 1 })
		go func() { _ = e.Run(t.Context()) }()
		b.deferPodChange("api", "data")
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		err := b.run(ctx)
		synctest.Wait()
		if err != nil || source.calls.Load() == 0 {
			t.Fatalf("got error %v after %d queries, want no error after at least one", err, source.calls.Load())
		}
		if !b.hasDeferred(identity.PodKey{Namespace: "shop", Name: "api"}) {
			t.Error("the labels were applied without confirmation")
		}
	})
}

func TestLabelChangesWaitInOrderForLateAnswerAndAreReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var asked atomic.Int64
		late := countingSource{&asked, func(context.Context) error { time.Sleep(time.Minute); return nil }}
		b, _ := startBarrier(t, Sources{late, upToDateSource{}, upToDateSource{}}, 1)
		start := time.Now()
		b.deferPodChange("first", "other")
		time.Sleep(time.Second)
		b.deferPodChange("second") // its own queries succeed at once
		for _, want := range []struct {
			at       time.Duration
			deferred bool
			severity agentapi.Severity
		}{
			{at: 4 * time.Second, deferred: true},
			{at: 5 * time.Second, deferred: true, severity: agentapi.SeverityWarning},
			{at: 50 * time.Second, deferred: true, severity: agentapi.SeverityError},
			{at: time.Minute},
		} {
			time.Sleep(want.at - time.Since(start))
			synctest.Wait()
			got := want
			got.deferred, got.severity = b.hasDeferred(identity.PodKey{Namespace: "shop", Name: "second"}), ""
			for _, p := range b.Problems() {
				got.severity = p.Severity
			}
			if got != want {
				t.Errorf("got %+v, want %+v", got, want)
			}
		}
	})
}

func TestBindingOfWaitingPodSharesOnlyALaterRound(t *testing.T) {
	e := New(slog.New(slog.DiscardHandler), &memoryTable{}, Options{})
	b := newLabelBarrier(e.log, e, newPodIPFilter(), Sources{upToDateSource{}, upToDateSource{}, upToDateSource{}}, nil)
	b.deferPodChange("new")
	b.startRound()
	bound := identity.Pod{Namespace: "shop", Name: "new", UID: "u", Node: "n2", Labels: map[string]string{"topology.kubernetes.io/zone": "a"}}
	b.deferChange(keyOfPod(bound.Key()), deferredChange{pod: &bound, isNewPod: true})
	if got := len(b.startRound()); got != 0 {
		t.Fatalf("after the binding: got a round of %d changes, want none", got)
	}
	b.deferPodChange("later")
	if got := len(b.startRound()); got != 2 {
		t.Errorf("after a later change: got a round of %d changes, want both", got)
	}
}

func TestLostQueryOfDeletedPodDelaysNoOtherChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, e := startBarrier(t, Sources{countingSource{new(atomic.Int64), neverRespond}, upToDateSource{}, upToDateSource{}}, 1)
		b.deferPodChange("deleted", "other")
		time.Sleep(time.Second)
		b.deferPodChange("confirmed")
		time.Sleep(time.Second)
		e.Update(func(c *compile.Compiler) {
			b.applyPods(identity.PodChange{Delete: []identity.PodKey{{Namespace: "shop", Name: "deleted"}}}, c)
		})
		synctest.Wait()
		if b.hasDeferred(identity.PodKey{Namespace: "shop", Name: "confirmed"}) {
			t.Error("got a deferred change, want it applied")
		}
	})
}

// TestStartupWaitsForPolicyWatches checks that the enforcer does not write until the policies are at least as recent as
// the pods.
func TestStartupWaitsForPolicyWatches(t *testing.T) {
	for name, c := range map[string]struct {
		respond      func(context.Context) error
		wantComplete bool
		elapsed      time.Duration
	}{
		"watch is up to date":            {respondAtOnce, true, time.Second},
		"API server does not respond":    {neverRespond, false, time.Hour},
		"API server refuses connections": {func(context.Context) error { return errors.New("connection refused") }, false, time.Hour},
		"watch lags":                     {func(context.Context) error { return policy.ErrWatchBehind }, false, time.Hour},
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
				if e.HasSynced() != c.wantComplete {
					t.Errorf("Completed: got %t, want the opposite", e.HasSynced())
				}
				cancel()
				if err := <-done; err != nil {
					t.Error(err)
				}
			})
		})
	}
}
