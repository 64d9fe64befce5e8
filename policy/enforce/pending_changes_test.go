package enforce

import (
	"fmt"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
)

// newIdleInput returns the Input of an enforcer that is not running.
func newIdleInput() *Input {
	log := slog.New(slog.DiscardHandler)
	return NewInput(log, New(log, nil, Options{}), Sources{}, func() int { return 1 })
}

// TestRapidObjectChangesDoNotBlockWatches checks that pods and policies can change any number of times while the
// enforcer is busy, without blocking the watches, and that one change per object is queued.
func TestRapidObjectChangesDoNotBlockWatches(t *testing.T) {
	const times = 3 * maxUpdatesPerWrite
	in := newIdleInput() // an enforcer that is not running simulates one that is busy writing
	done := make(chan struct{})
	go func() {
		defer close(done)
		for i := range times {
			in.Pods(identity.PodChange{Put: []identity.Pod{{Namespace: "shop", Name: "api", UID: "u1", Labels: map[string]string{"n": fmt.Sprint(i)}}}})
			p := policy.Policy{Namespace: "shop", Name: fmt.Sprint("p", i%2), Subject: labels.Everything()}
			in.enforcer.put(p.Key(), func(c *compile.Compiler) { c.PutPolicy(p) })
			in.Namespaces(identity.NamespaceChange{Put: []identity.Namespace{{Name: "shop"}}})
		}
	}()
	select {
	case <-done:
	case <-time.After(time.Minute):
		t.Fatal("the watches wait for the enforcer")
	}
	in.enforcer.pendingChanges.compact()
	if n := len(in.enforcer.pendingChanges.changes); n != 4 {
		t.Errorf("got %d queued changes, want 4", n)
	}
	in.enforcer.pendingChanges.applyAll(in.enforcer.compiler)
	if n := in.enforcer.compiler.Counts(); n.Pods != 1 || n.Policies != 2 || n.Namespaces != 1 || n.Identities != 1 {
		t.Errorf("got %+v, want 1 pod, 2 policies, 1 namespace and 1 identity", n)
	}
}

// TestQueueCompactsReplacedChanges checks that replaced changes do not accumulate in memory.
func TestQueueCompactsReplacedChanges(t *testing.T) {
	var b coalescingQueue
	for range 100 * maxUpdatesPerWrite {
		b.put(objectChange{"object", func(*compile.Compiler) {}})
	}
	if n := len(b.changes); n > 2*maxUpdatesPerWrite {
		t.Errorf("got %d entries for one object, want them compacted", n)
	}
}

// TestFullPodListAndSingleChangesAreAppliedInOrder checks that a full list of pods overrides earlier changes, and that
// later changes override the list.
func TestFullPodListAndSingleChangesAreAppliedInOrder(t *testing.T) {
	in := newIdleInput()
	pod := func(name, uid string) identity.Pod { return identity.Pod{Namespace: "shop", Name: name, UID: uid} }
	in.Pods(identity.PodChange{Put: []identity.Pod{pod("a", "1")}})
	in.Pods(identity.PodChange{Put: []identity.Pod{pod("b", "1")}})
	in.Pods(identity.PodChange{All: true, Put: []identity.Pod{pod("a", "1"), pod("c", "1")}})
	in.Pods(identity.PodChange{Delete: []identity.PodKey{{Namespace: "shop", Name: "a"}}})
	in.Pods(identity.PodChange{Put: []identity.Pod{pod("d", "1")}})
	in.enforcer.pendingChanges.applyAll(in.enforcer.compiler)
	if n := in.enforcer.compiler.Counts().Pods; n != 2 {
		t.Errorf("%d pods, want c and d", n)
	}
}

// TestUpdateSeesEarlierPendingChanges checks that an update, such as that of a CNI ADD, sees the changes that the
// watches queued before it, even if the enforcer has not been woken for them yet.
func TestUpdateSeesEarlierPendingChanges(t *testing.T) {
	e := New(slog.New(slog.DiscardHandler), &memoryTable{}, Options{})
	var seen atomic.Bool
	e.pendingChanges.put(objectChange{"object", func(*compile.Compiler) { seen.Store(true) }})
	e.applyUpdates(queuedUpdate{change: func(*compile.Compiler) {
		if !seen.Load() {
			t.Error("the update ran before an earlier pending change")
		}
	}})
}
