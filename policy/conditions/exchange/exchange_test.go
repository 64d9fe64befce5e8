package exchange

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/internal/peermessage"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/conditions"
	"github.com/kithnet/kith/policy/conditions/writer"
	"github.com/kithnet/kith/policy/kube"
)

// fakeCluster runs the agents' real publishing and status loops against in-memory Nodes and an in-memory tunnel.
type fakeCluster struct {
	*testing.T
	mu                sync.Mutex
	agents            map[string]*fakeAgent
	annotations       map[string]string
	isolatedNode      string // a partitioned node, which neither sends nor receives messages
	nodesWithoutAgent int
	policyGeneration  int64
	nodeWrites        int
	messageCount      int
	conditions        []string // every Enforced condition written, in order
}

type fakeAgent struct {
	cluster  *fakeCluster
	name     string
	applied  kube.AppliedPolicies
	exchange *Exchange
	stop     func()
}

type publishMode int

const (
	modeAutomatic = publishMode(Automatic)
	modeDirect    = publishMode(Direct)
	modeAnnotate  = publishMode(Annotated)
)

func nodeName(i int) string { return fmt.Sprintf("n%04d", i) }

func runFakeCluster(t *testing.T, size int, r publishMode, test func(*fakeCluster)) {
	// The race detector of Go 1.26 crashes if two threads run due timers of one synctest bubble at once:
	// https://go.dev/issue/78156.
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	synctest.Test(t, func(t *testing.T) {
		f := &fakeCluster{T: t, agents: map[string]*fakeAgent{}, annotations: map[string]string{}, policyGeneration: 1}
		for i := range size {
			f.startAgent(i, r)
		}
		f.waitForConvergence()
		f.expectEnforcedCount("at the start", size, size)
		test(f)
	})
}

func (a *fakeAgent) PolicyDigests() map[string]string {
	a.cluster.mu.Lock()
	defer a.cluster.mu.Unlock()
	return maps.Clone(a.cluster.annotations)
}

func (a *fakeAgent) PublishPolicyDigest(_ context.Context, value string) error {
	a.cluster.mu.Lock()
	defer a.cluster.mu.Unlock()
	if a.cluster.annotations[a.name] != value {
		a.cluster.annotations[a.name] = value
		a.cluster.nodeWrites++
	}
	return nil
}

func (a *fakeAgent) send(to string, message []byte) {
	a.cluster.mu.Lock()
	defer a.cluster.mu.Unlock()
	a.cluster.messageCount++
	if peer := a.cluster.agents[to]; peer != nil && peer.exchange != nil && a.cluster.isolatedNode != a.name && a.cluster.isolatedNode != to {
		if kind, body := peermessage.Decode(message); kind == peermessage.EnforcementReport {
			peer.exchange.Receive(a.name, body)
		}
	}
}

func (a *fakeAgent) applyGeneration(generation int64) {
	a.applied.Record(kube.Change{Name: policy.Name{Name: "p"}, ClusterPolicy: &kube.ClusterPolicyState{Name: "p", UID: "1", Generation: generation}})
	a.applied.MarkCommitted()
}

// writer returns the agent that a considers the condition writer: the first by name among the agents that a can reach.
func (a *fakeAgent) writer() string { return slices.Min(a.membership().LiveNodes) }

func (a *fakeAgent) membership() Membership {
	a.cluster.mu.Lock()
	defer a.cluster.mu.Unlock()
	live := []string{a.name}
	for other := range a.cluster.agents {
		if other != a.cluster.isolatedNode && a.name != a.cluster.isolatedNode {
			live = append(live, other)
		}
	}
	return Membership{LiveNodes: live}
}

func (f *fakeCluster) setStatus(_ context.Context, s kube.StatusUpdate) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	c := s.Conditions[1]
	f.conditions = append(f.conditions, fmt.Sprintf("%d: %s", c.ObservedGeneration, c.Message))
	return nil
}

// startAgent starts or replaces the agent of node i.
func (f *fakeCluster) startAgent(i int, r publishMode) {
	f.stopAgent(i)
	a := &fakeAgent{cluster: f, name: nodeName(i)}
	log := slog.New(slog.DiscardHandler)
	a.exchange = &Exchange{Node: a.name, Nodes: a, Mode: Mode(r), ClusterSize: f.size, WriterName: a.writer, Send: a.send}
	publish := func(ctx context.Context, digest string) error {
		return a.exchange.Publish(ctx, conditions.Report{Policies: digest})
	}
	write := (&writer.Loop{
		Log: log, Kind: a.applied.Conditions(f.setStatus), ReportsChanged: a.exchange.Changed.Subscribe(),
		Nodes: func() ([]conditions.Node, bool) { return a.exchange.Collect(a.membership) },
	}).Run
	ctx, cancel := context.WithCancel(f.Context())
	var loops sync.WaitGroup
	a.stop = func() { cancel(); loops.Wait() }
	f.Cleanup(a.stop)
	a.applyGeneration(f.policyGeneration)
	f.withLock(func() { f.agents[a.name] = a })
	loops.Go(func() { _ = a.applied.Publish(ctx, publish) }) // fails only when canceled
	loops.Go(func() { write(ctx) })
}

func (f *fakeCluster) stopAgent(i int) {
	if a := f.agents[nodeName(i)]; a != nil {
		a.stop()
		f.withLock(func() { delete(f.agents, a.name) })
	}
}

func (f *fakeCluster) size() (nodes int) {
	f.withLock(func() { nodes = len(f.annotations) + f.nodesWithoutAgent })
	return nodes
}

func (f *fakeCluster) withLock(do func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	do()
}

func (f *fakeCluster) waitForConvergence() { time.Sleep(30 * time.Second); synctest.Wait() }

// editPolicy applies a policy generation on all running agents, and counts the Node writes and messages of the next
// four seconds.
func (f *fakeCluster) editPolicy(generation int64) (nodeWrites, messages int) {
	f.withLock(func() {
		f.policyGeneration = generation
		f.nodeWrites = 0
		f.messageCount = 0
	})
	for _, a := range f.agents {
		a.applyGeneration(generation)
	}
	time.Sleep(4 * time.Second)
	f.withLock(func() { nodeWrites, messages = f.nodeWrites, f.messageCount })
	return nodeWrites, messages
}

func (f *fakeCluster) expectEnforcedCount(when string, enforced, all int) {
	f.Helper()
	f.withLock(func() {
		want := fmt.Sprintf("%d: enforced on %d of %d nodes", f.policyGeneration, enforced, all)
		if n := len(f.conditions); n == 0 || !strings.HasPrefix(strings.Replace(f.conditions[n-1], "last ", "", 1), want) {
			f.Errorf("%s: the last conditions are %q, want %q", when, f.conditions[max(0, n-3):], want)
		}
	})
}

func (f *fakeCluster) expectDigestsAnnotated(when string) {
	f.Helper()
	for node, value := range f.agents[nodeName(0)].PolicyDigests() {
		if want := f.agents[node].applied.Digest(); value != want {
			f.Errorf("%s: %s is annotated %q, want %q", when, node, value, want)
		}
	}
}

const largeClusterSize = 51

func TestDirectModeAvoidsNodeWritesOnPolicyEdit(t *testing.T) {
	for _, size := range []int{1, 3, 200} {
		for r, wantWrites := range map[publishMode]int{modeAnnotate: size, modeDirect: 0} {
			runFakeCluster(t, size, r, func(f *fakeCluster) {
				writes, messages := f.editPolicy(2)
				f.Logf("%d nodes: %d Node writes, %d watch events, %d messages", size, writes, writes*size, messages)
				if writes != wantWrites || messages > 2*size {
					f.Errorf("%d nodes: want %d Node writes and at most two messages per node", size, wantWrites)
				}
				f.expectEnforcedCount("after the edit", size, size)
				if r == modeAnnotate {
					f.expectDigestsAnnotated("by default")
				}
			})
		}
	}
}

func TestAutomaticModeFollowsClusterSizeWithoutFlapping(t *testing.T) {
	runFakeCluster(t, 50, modeAutomatic, func(f *fakeCluster) {
		size := 50
		for _, step := range []struct{ size, writesPerEdit int }{{50, 50}, {51, 0}, {50, 0}, {41, 0}, {42, 0}, {40, 40}, {41, 41}, {50, 50}} {
			for ; size < step.size; size++ {
				f.startAgent(size, modeAutomatic)
			}
			for ; size > step.size; size-- {
				f.stopAgent(size - 1)
				f.withLock(func() { delete(f.annotations, nodeName(size-1)) })
			}
			f.startAgent(0, modeAutomatic) // a restart of the writer must not change the mode
			f.waitForConvergence()
			if writes, _ := f.editPolicy(f.policyGeneration + 1); writes != step.writesPerEdit {
				f.Errorf("%d nodes: got %d Node writes for an edit, want %d", size, writes, step.writesPerEdit)
			}
			f.expectEnforcedCount("after the edit", size, size)
		}
	})
}

func TestAutomaticModeCountsNodesWithoutAgent(t *testing.T) {
	runFakeCluster(t, 2, modeAutomatic, func(f *fakeCluster) {
		f.withLock(func() { f.nodesWithoutAgent = largeClusterSize })
		f.waitForConvergence()
		if writes, _ := f.editPolicy(2); writes != 0 {
			f.Errorf("got %d Node writes for an edit, want 0", writes)
		}
	})
}

func TestAutomaticModeAnnotatesWhileTheWriterDoes(t *testing.T) {
	runFakeCluster(t, largeClusterSize, modeAnnotate, func(f *fakeCluster) {
		for i := 1; i < largeClusterSize; i++ {
			f.startAgent(i, modeAutomatic)
		}
		for _, step := range []struct {
			writer        publishMode
			writesPerEdit int
		}{{modeAnnotate, largeClusterSize}, {modeAutomatic, 0}, {modeAnnotate, largeClusterSize}} {
			f.startAgent(0, step.writer)
			f.waitForConvergence()
			if writes, _ := f.editPolicy(f.policyGeneration + 1); writes != step.writesPerEdit {
				f.Errorf("writer in mode %d: got %d Node writes for an edit, want %d", step.writer, writes, step.writesPerEdit)
			}
			f.waitForConvergence()
			f.expectEnforcedCount("after the edit", largeClusterSize, largeClusterSize)
		}
	})
}

func TestUnconfirmedNodeIsNotCountedAsEnforcing(t *testing.T) {
	runFakeCluster(t, largeClusterSize, modeDirect, func(f *fakeCluster) {
		f.withLock(func() { f.isolatedNode = nodeName(7) })
		f.stopAgent(8)
		f.waitForConvergence()
		f.expectEnforcedCount("without an edit", largeClusterSize, largeClusterSize)
		f.editPolicy(2)
		f.waitForConvergence()
		f.expectEnforcedCount("after an edit", largeClusterSize-2, largeClusterSize)
		f.editPolicy(1)
		f.waitForConvergence()
		f.expectEnforcedCount("with the earlier digest again", largeClusterSize-2, largeClusterSize)
		f.withLock(func() {
			f.isolatedNode = ""
			delete(f.annotations, nodeName(8))
			f.annotations["z"] = f.agents[nodeName(0)].applied.Digest()
		})
		f.waitForConvergence()
		f.expectEnforcedCount("after the tunnel is back and a Node was replaced", largeClusterSize, largeClusterSize)
	})
}

func TestConditionsStayStableWhenWriterRestarts(t *testing.T) {
	runFakeCluster(t, largeClusterSize, modeDirect, func(f *fakeCluster) {
		f.withLock(func() { f.conditions, f.nodeWrites = nil, 0 })
		f.startAgent(0, modeDirect)
		f.waitForConvergence()
		f.expectEnforcedCount("after the writer restarted", largeClusterSize, largeClusterSize)
		f.withLock(func() {
			if distinct := slices.Compact(slices.Clone(f.conditions)); len(distinct) != 1 || f.nodeWrites != 0 {
				f.Errorf("conditions %q and %d Node writes", distinct, f.nodeWrites)
			}
		})
		f.stopAgent(0)
		f.editPolicy(2)
		f.waitForConvergence()
		f.expectEnforcedCount("after the writer died", largeClusterSize-1, largeClusterSize)
	})
}

func TestLastLiveAgentWithdrawsEnforced(t *testing.T) {
	for _, mode := range []publishMode{modeDirect, modeAnnotate} {
		for dead := range 2 {
			runFakeCluster(t, 2, mode, func(f *fakeCluster) {
				f.stopAgent(dead)
				f.waitForConvergence()
				f.withLock(func() {
					if got, want := f.conditions[len(f.conditions)-1], "no response from the agent on "+nodeName(dead); !strings.Contains(got, want) {
						f.Errorf("mode %d: got %q, want %q", mode, got, want)
					}
				})
			})
		}
	}
}

func TestIsolatedAgentDoesNotKeepOverwritingConditions(t *testing.T) {
	for isolated, mode := range map[int]publishMode{0: modeDirect, 7: modeDirect, 8: modeAnnotate} {
		runFakeCluster(t, largeClusterSize, mode, func(f *fakeCluster) {
			f.withLock(func() { f.isolatedNode = nodeName(isolated) })
			f.waitForConvergence()
			f.editPolicy(2)
			f.waitForConvergence()
			f.withLock(func() { f.conditions = nil })
			f.waitForConvergence()
			f.withLock(func() {
				if distinct := slices.Compact(f.conditions); len(distinct) != 1 || !strings.Contains(distinct[0], "agent on "+nodeName(isolated)+", where") {
					f.Errorf("node %d is isolated: conditions %q", isolated, distinct)
				}
			})
		})
	}
}

func TestConditionsStayCorrectWhileTheModeChanges(t *testing.T) {
	runFakeCluster(t, largeClusterSize, modeAnnotate, func(f *fakeCluster) {
		for _, step := range []struct {
			name        string
			first, last int
			to          publishMode
			writes      int
		}{
			{"writer annotates", 10, largeClusterSize - 1, modeDirect, largeClusterSize},
			{"nine agents annotate", 0, 0, modeDirect, 9},
			{"turned on everywhere", 1, 9, modeDirect, 0},
			{"turned off on one agent", 20, 20, modeAnnotate, 1},
			{"turned off on the writer", 0, 0, modeAnnotate, largeClusterSize},
			{"turned on again", 0, 20, modeDirect, 0},
			{"turned off everywhere", 0, largeClusterSize - 1, modeAnnotate, largeClusterSize},
		} {
			for i := step.first; i <= step.last; i++ {
				f.startAgent(i, step.to)
			}
			f.waitForConvergence()
			if writes, _ := f.editPolicy(f.policyGeneration + 1); writes != step.writes {
				f.Errorf("%s: %d Node writes, want %d", step.name, writes, step.writes)
			}
			f.waitForConvergence()
			f.expectEnforcedCount(step.name, largeClusterSize, largeClusterSize)
			if step.writes == largeClusterSize {
				f.expectDigestsAnnotated(step.name)
			}
		}
	})
}

func TestReceiveIgnoresOversizedReport(t *testing.T) {
	var e Exchange
	if e.Receive("a", make([]byte, maxReportLen+1)); len(e.reportByNode) > 0 {
		t.Errorf("got reports %q, want none", e.reportByNode)
	}
}
