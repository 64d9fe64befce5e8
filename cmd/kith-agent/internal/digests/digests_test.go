package digests

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"runtime"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/kube"
)

// fakeCluster runs the agents' real publishing and status loops against in-memory Nodes and an in-memory tunnel.
type fleet struct {
	*testing.T
	mu          sync.Mutex
	agents      map[string]*agent
	annotations map[string]string
	cutOff      string // a partitioned node, which neither sends nor receives messages
	generation  int64
	nodeWrites  int
	messages    int
	conditions  []string // every Enforced condition written, in order
}

type agent struct {
	fleet    *fleet
	name     string
	applied  kube.AppliedPolicies
	exchange *Exchange // nil in modeLegacy
	stop     func()
}

type release int

const (
	direct     release = iota
	annotating         // annotates its digest, as in the default configuration
	older              // an older release: annotates its digest, and reads only annotations
)

func name(i int) string { return fmt.Sprintf("n%04d", i) }

func simulate(t *testing.T, size int, r release, test func(*fleet)) {
	// The race detector of Go 1.26 crashes if two threads run due timers of one synctest bubble at once:
	// https://go.dev/issue/78156.
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	synctest.Test(t, func(t *testing.T) {
		f := &fleet{T: t, agents: map[string]*agent{}, annotations: map[string]string{}, generation: 1}
		for i := range size {
			f.start(i, r)
		}
		f.settle()
		f.want("at the start", size, size)
		test(f)
	})
}

func (a *agent) Enforced() map[string]string {
	a.fleet.mu.Lock()
	defer a.fleet.mu.Unlock()
	return maps.Clone(a.fleet.annotations)
}

func (a *agent) PublishEnforced(_ context.Context, value string) error {
	a.fleet.mu.Lock()
	defer a.fleet.mu.Unlock()
	if a.fleet.annotations[a.name] != value {
		a.fleet.annotations[a.name] = value
		a.fleet.nodeWrites++
	}
	return nil
}

func (a *agent) send(to string, message []byte) {
	a.fleet.mu.Lock()
	defer a.fleet.mu.Unlock()
	a.fleet.messages++
	if peer := a.fleet.agents[to]; peer != nil && peer.exchange != nil && a.fleet.cutOff != a.name && a.fleet.cutOff != to {
		peer.exchange.Receive(a.name, message)
	}
}

func (a *agent) apply(generation int64) {
	a.applied.Take(kube.Change{Name: policy.Name{Name: "p"}, Object: &kube.Object{Name: "p", UID: "1", Generation: generation}})
	a.applied.Written()
}

// writer returns the name of the first agent that a can reach, which a considers the condition writer.
func (a *agent) writer() string {
	a.fleet.mu.Lock()
	defer a.fleet.mu.Unlock()
	first := a.name
	for other := range a.fleet.agents {
		if other != a.fleet.cutOff && a.name != a.fleet.cutOff {
			first = min(first, other)
		}
	}
	return first
}

func (f *fleet) setStatus(_ context.Context, s kube.Status) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	c := s.Conditions[1]
	f.conditions = append(f.conditions, fmt.Sprintf("%d: %s", c.ObservedGeneration, c.Message))
	return nil
}

// startAgent starts or replaces the agent of node i.
func (f *fleet) start(i int, r release) {
	f.kill(i)
	a := &agent{fleet: f, name: name(i)}
	publish, digests, writes := a.PublishEnforced, a.Enforced, func() bool { return a.writer() == a.name }
	var changed <-chan struct{}
	if r != older {
		a.exchange = &Exchange{Node: a.name, Nodes: a, Direct: r == direct, Writer: a.writer, Send: a.send}
		publish, digests, writes, changed = a.exchange.Publish, a.exchange.Digests, a.exchange.Writes, a.exchange.Changed.Subscribe()
	}
	policies := func() []kube.Object {
		if !writes() {
			return nil
		}
		return a.applied.List()
	}
	ctx, cancel := context.WithCancel(f.Context())
	var loops sync.WaitGroup
	a.stop = func() { cancel(); loops.Wait() }
	f.Cleanup(a.stop)
	a.apply(f.generation)
	f.locked(func() { f.agents[a.name] = a })
	loops.Go(func() { _ = a.applied.Publish(ctx, publish) }) // fails only when canceled
	loops.Go(func() {
		kube.NewStatusWriter(slog.New(slog.DiscardHandler), policies, digests, f.setStatus).Run(ctx, a.applied.Changed(), changed)
	})
}

func (f *fleet) kill(i int) {
	if a := f.agents[name(i)]; a != nil {
		a.stop()
		f.locked(func() { delete(f.agents, a.name) })
	}
}

func (f *fleet) locked(do func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	do()
}

func (f *fleet) settle() { time.Sleep(30 * time.Second); synctest.Wait() }

// editPolicy applies a policy generation on all running agents, and counts the Node writes and messages of the next
// four seconds.
func (f *fleet) edit(generation int64) (nodeWrites, messages int) {
	f.locked(func() { f.generation, f.nodeWrites, f.messages = generation, 0, 0 })
	for _, a := range f.agents {
		a.apply(generation)
	}
	time.Sleep(4 * time.Second)
	f.locked(func() { nodeWrites, messages = f.nodeWrites, f.messages })
	return nodeWrites, messages
}

func (f *fleet) want(when string, enforced, all int) {
	f.Helper()
	f.locked(func() {
		want := fmt.Sprintf("%d: enforced on %d of %d nodes", f.generation, enforced, all)
		if n := len(f.conditions); n == 0 || f.conditions[n-1] != want {
			f.Errorf("%s: the last conditions are %q, want %q", when, f.conditions[max(0, n-3):], want)
		}
	})
}

func (f *fleet) wantDigestsAnnotated(when string) {
	f.Helper()
	for node, value := range f.agents[name(0)].Enforced() {
		if want := f.agents[node].applied.Digest(); value != want {
			f.Errorf("%s: %s is annotated %q, want %q", when, node, value, want)
		}
	}
}

const large = 51

func TestWritesPerEdit(t *testing.T) {
	for _, size := range []int{1, 3, 200} {
		for r, wantWrites := range map[release]int{annotating: size, direct: 0} {
			simulate(t, size, r, func(f *fleet) {
				writes, messages := f.edit(2)
				f.Logf("%d nodes: %d Node writes, %d watch events, %d messages", size, writes, writes*size, messages)
				if writes != wantWrites || messages > 2*size {
					f.Errorf("%d nodes: want %d Node writes and at most two messages per node", size, wantWrites)
				}
				f.want("after the edit", size, size)
				if r == annotating {
					f.wantDigestsAnnotated("by default")
				}
			})
		}
	}
}

func TestUnconfirmedNodeIsNotCounted(t *testing.T) {
	simulate(t, large, direct, func(f *fleet) {
		f.locked(func() { f.cutOff = name(7) })
		f.kill(8)
		f.settle()
		f.want("without an edit", large, large)
		f.edit(2)
		f.settle()
		f.want("after an edit", large-2, large)
		f.edit(1)
		f.settle()
		f.want("with the earlier digest again", large-2, large)
		f.locked(func() {
			f.cutOff = ""
			delete(f.annotations, name(8))
			f.annotations["z"] = f.agents[name(0)].applied.Digest()
		})
		f.settle()
		f.want("after the tunnel is back and a Node was replaced", large, large)
	})
}

func TestNewWriterKeepsConditions(t *testing.T) {
	simulate(t, large, direct, func(f *fleet) {
		f.locked(func() { f.conditions, f.nodeWrites = nil, 0 })
		f.start(0, direct)
		f.settle()
		f.want("after the writer restarted", large, large)
		f.locked(func() {
			if distinct := slices.Compact(slices.Clone(f.conditions)); len(distinct) != 1 || f.nodeWrites != 0 {
				f.Errorf("conditions %q and %d Node writes", distinct, f.nodeWrites)
			}
		})
		f.kill(0)
		f.edit(2)
		f.settle()
		f.want("after the writer died", large-1, large)
	})
}

func TestIsolatedAgentDoesNotWrite(t *testing.T) {
	for _, isolated := range []int{0, 7} {
		simulate(t, large, direct, func(f *fleet) {
			f.locked(func() { f.cutOff = name(isolated) })
			f.settle()
			f.edit(2)
			f.settle()
			f.locked(func() { f.conditions = nil })
			f.settle()
			f.want("with an isolated node", large-1, large)
			f.locked(func() {
				if distinct := slices.Compact(f.conditions); len(distinct) != 1 {
					f.Errorf("node %d is isolated: conditions %q", isolated, distinct)
				}
			})
		})
	}
}

func TestUpgradeAndRollback(t *testing.T) {
	simulate(t, large, older, func(f *fleet) {
		for _, step := range []struct {
			name        string
			first, last int
			to          release
			writes      int
		}{
			{"older writer", 10, large - 1, direct, large},
			{"new writer and nine older agents", 0, 0, direct, 9},
			{"upgraded", 1, 9, direct, 0},
			{"turned off on one agent", 20, 20, annotating, 1},
			{"turned off on the writer", 0, 0, annotating, large},
			{"turned on again", 0, 20, direct, 0},
			{"one agent rolled back", 20, 20, older, 1},
			{"writer rolled back", 0, 0, older, large},
			{"all rolled back", 1, large - 1, older, large},
		} {
			for i := step.first; i <= step.last; i++ {
				f.start(i, step.to)
			}
			f.settle()
			if writes, _ := f.edit(f.generation + 1); writes != step.writes {
				f.Errorf("%s: %d Node writes, want %d", step.name, writes, step.writes)
			}
			f.settle()
			f.want(step.name, large, large)
			if step.writes == large {
				f.wantDigestsAnnotated(step.name)
			}
		}
	})
}

func TestOtherMessagesAreLeft(t *testing.T) {
	var e Exchange
	if e.Receive("a", []byte(`{"source":"10.0.0.1:80"}`)) || !e.Receive("a", append([]byte(messagePrefix), make([]byte, 500)...)) || len(e.reported) > 0 {
		t.Errorf("recorded %q", e.reported)
	}
}
