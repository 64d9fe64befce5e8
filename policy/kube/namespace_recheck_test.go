package kube

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/fake"
	typedcore "k8s.io/client-go/kubernetes/typed/core/v1"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// scriptedNamespace serves the namespace a. The namespace watch delivers only the changes that the test sends.
type scriptedNamespace struct {
	typedcore.NamespaceInterface
	current                 atomic.Pointer[corev1.Namespace]
	delay, lists, deletions atomic.Int64
	policies                *Watch
}

func (s *scriptedNamespace) List(ctx context.Context, _ metav1.ListOptions) (*corev1.NamespaceList, error) {
	s.lists.Add(1)
	list := &corev1.NamespaceList{Items: []corev1.Namespace{*s.current.Load()}}
	select {
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-time.After(time.Duration(s.delay.Load())):
		return list, nil
	}
}

func (s *scriptedNamespace) deletePolicy(name string) {
	s.policies.store.deletions.forward([]Change{{Name: policy.Name{Namespace: "a", Name: name}}})
}

func (s *scriptedNamespace) reportGone() {
	s.policies.RecordNamespaces(identity.NamespaceChange{Delete: []string{"a"}})
}

type scriptedCore struct {
	typedcore.CoreV1Interface
	namespace *scriptedNamespace
}

func (c scriptedCore) Namespaces() typedcore.NamespaceInterface { return c.namespace }

type scriptedCoreClient struct {
	*fake.Clientset
	core scriptedCore
}

func (c scriptedCoreClient) CoreV1() typedcore.CoreV1Interface { return c.core }

// withTerminatingNamespace runs test once the deletion of one policy waits for the end of the namespace.
func withTerminatingNamespace(t *testing.T, test func(*testing.T, *scriptedNamespace)) {
	synctest.Test(t, func(t *testing.T) {
		s := &scriptedNamespace{}
		s.current.Store(newNamespace(true))
		s.delay.Store(int64(100 * time.Millisecond))
		client := scriptedCoreClient{fake.NewClientset(), scriptedCore{namespace: s}}
		s.policies = NewWatch(client, newFakeMetadataClient(), func(c []Change) { s.deletions.Add(int64(len(c))) })
		go s.policies.store.deletions.run(t.Context())
		s.policies.RecordNamespaces(identity.NamespaceChange{Put: []identity.Namespace{{Name: "a", Terminating: true}}})
		s.deletePolicy("old")
		time.Sleep(time.Second)
		test(t, s)
	})
}

func TestRecheckDoesNotStrandAConcurrentDeletion(t *testing.T) {
	for name, namespace := range map[string]string{"one": "a", "all": metav1.NamespaceAll} {
		t.Run(name, func(t *testing.T) {
			withTerminatingNamespace(t, func(t *testing.T, s *scriptedNamespace) {
				s.current.Store(newNamespace(false))
				time.AfterFunc(50*time.Millisecond, func() { s.deletePolicy("new") })
				if err := s.policies.CatchUpIn(t.Context(), "a"); err != nil {
					t.Fatal(err)
				}
				time.Sleep(time.Second)
				start := time.Now()
				if err := s.policies.CatchUpIn(t.Context(), namespace); err != nil || time.Since(start) > time.Second {
					t.Errorf("got %v after %v, want nil within a second", err, time.Since(start))
				}
			})
		})
	}
}

func TestRecheckCoversDeletionsThatTheWatchLeft(t *testing.T) {
	withTerminatingNamespace(t, func(t *testing.T, s *scriptedNamespace) {
		s.deletePolicy("second")
		s.current.Store(newNamespace(false))
		s.reportGone()
		if err := s.policies.CatchUpIn(t.Context(), "a"); err != nil || s.deletions.Load() != 2 {
			t.Errorf("got %v and %d deletions, want nil and 2", err, s.deletions.Load())
		}
	})
}

func TestUnansweredRecheckIsRepeated(t *testing.T) {
	withTerminatingNamespace(t, func(t *testing.T, s *scriptedNamespace) {
		s.current.Store(newNamespace(false))
		s.delay.Store(int64(time.Hour))
		time.AfterFunc(time.Second, func() { s.delay.Store(0) })
		ctx, cancel := context.WithTimeout(t.Context(), unansweredCheckInterval+time.Second)
		defer cancel()
		if err := s.policies.CatchUpIn(ctx, "a"); err != nil || s.deletions.Load() != 1 {
			t.Errorf("got %v and %d deletions, want nil and 1", err, s.deletions.Load())
		}
	})
}

func TestRechecksAreSharedAndKeepPoliciesUntilTheNamespaceIsGone(t *testing.T) {
	withTerminatingNamespace(t, func(t *testing.T, s *scriptedNamespace) {
		s.lists.Store(0)
		var calls sync.WaitGroup
		for range 50 {
			calls.Go(func() {
				if err := s.policies.CatchUpIn(t.Context(), "a"); err != nil {
					t.Error(err)
				}
			})
		}
		calls.Wait()
		time.Sleep(10 * time.Second)
		if lists, deletions := s.lists.Load(), s.deletions.Load(); lists > 3 || deletions > 0 {
			t.Errorf("got %d lists of the namespace and %d deletions, want at most 3 and none", lists, deletions)
		}
		s.current.Store(&corev1.Namespace{})
		s.reportGone()
		time.Sleep(time.Second)
		if got := s.deletions.Load(); got != 1 {
			t.Errorf("got %d deletions after the namespace was gone, want 1", got)
		}
	})
}

func TestLaterRecheckOvertakesALostOne(t *testing.T) {
	withTerminatingNamespace(t, func(t *testing.T, s *scriptedNamespace) {
		for _, delay := range []time.Duration{time.Hour, 0} {
			s.delay.Store(int64(delay))
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			err := s.policies.CatchUpIn(ctx, "a")
			cancel()
			if want := delay > 0; (err != nil) != want {
				t.Errorf("delay of %v: got %v, want an error: %t", delay, err, want)
			}
		}
	})
}

// namespaceEndings returns the changes by which the namespace watch can report that the namespace a no longer
// terminates.
func namespaceEndings() map[string]identity.NamespaceChange {
	return map[string]identity.NamespaceChange{
		"deleted":           {Delete: []string{"a"}},
		"active":            {Put: []identity.Namespace{{Name: "a"}}},
		"missing in a list": {All: true},
		"active in a list":  {All: true, Put: []identity.Namespace{{Name: "a"}}},
	}
}

func TestPolicyEndsPromptlyAfterLongTermination(t *testing.T) {
	for name, ending := range namespaceEndings() {
		t.Run(name, func(t *testing.T) {
			withTerminatingNamespace(t, func(t *testing.T, s *scriptedNamespace) {
				time.Sleep(time.Hour)
				if got := s.lists.Load(); got != 1 {
					t.Errorf("got %d queries while the namespace was terminating, want 1", got)
				}
				s.current.Store(&corev1.Namespace{})
				s.policies.RecordNamespaces(ending)
				time.Sleep(time.Second)
				if got := s.deletions.Load(); got != 1 {
					t.Errorf("got %d deletions, want 1", got)
				}
			})
		})
	}
}

// The change is about an earlier namespace of the same name. The watch then reports nothing more.
func TestLateNamespaceWatchNeitherReleasesNorStrandsAPolicy(t *testing.T) {
	for name, ending := range namespaceEndings() {
		t.Run(name, func(t *testing.T) {
			withTerminatingNamespace(t, func(t *testing.T, s *scriptedNamespace) {
				s.policies.RecordNamespaces(ending)
				time.Sleep(time.Hour)
				if got := s.deletions.Load(); got != 0 {
					t.Fatalf("got %d deletions while the namespace was terminating, want none", got)
				}
				s.current.Store(&corev1.Namespace{})
				time.Sleep(pollInterval + time.Second)
				if got := s.deletions.Load(); got != 1 {
					t.Errorf("got %d deletions after the namespace was gone, want 1", got)
				}
			})
		})
	}
}

func TestNamespaceEndDuringAQueryIsNotMissed(t *testing.T) {
	withTerminatingNamespace(t, func(t *testing.T, s *scriptedNamespace) {
		s.policies.store.deletions.requestRecheck("a")
		synctest.Wait()
		s.current.Store(&corev1.Namespace{})
		s.reportGone()
		time.Sleep(time.Second)
		if got := s.deletions.Load(); got != 1 {
			t.Errorf("got %d deletions, want 1", got)
		}
	})
}

func TestUnansweredPollsKeepTheirInterval(t *testing.T) {
	withTerminatingNamespace(t, func(t *testing.T, s *scriptedNamespace) {
		s.reportGone()
		time.Sleep(time.Second)
		s.delay.Store(int64(time.Hour))
		s.lists.Store(0)
		time.Sleep(10 * pollInterval)
		if got := s.lists.Load(); got > 10 {
			t.Errorf("got %d queries in 10 intervals, want at most 10", got)
		}
	})
}
