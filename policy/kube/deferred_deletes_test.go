package kube

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/version"
	fakediscovery "k8s.io/client-go/discovery/fake"
	"k8s.io/client-go/kubernetes/fake"
	clienttesting "k8s.io/client-go/testing"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
)

// startWatchWithPolicy runs a Watch on a fake client, and returns after it has delivered the policy a/b.
func startWatchWithPolicy(t *testing.T, objects ...runtime.Object) (*fake.Clientset, <-chan Change) {
	t.Helper()
	np := parseNetworkPolicy(t, `{metadata: {namespace: a, name: b}, spec: {podSelector: {}}}`)
	client := fake.NewClientset(append(objects, np)...)
	changes := make(chan Change, 10)
	w := NewWatch(client, newFakeMetadataClient(), sendTo(changes))
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- w.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	if c := nextChange(t, changes); c.Put == nil {
		t.Fatalf("unexpected change %+v", c)
	}
	awaitWatch(t, client, "networkpolicies")
	return client, changes
}

// awaitWatch waits until a watch on resource has started. Tests must wait for this before changing objects, because the
// fake client, unlike a real API server, loses changes made between a list and the following watch.
func awaitWatch(t *testing.T, client *fake.Clientset, resource string) {
	t.Helper()
	watching := func(a clienttesting.Action) bool { return a.Matches("watch", resource) }
	kithtest.Eventually(t, "a watch has started for "+resource, func() bool { return slices.ContainsFunc(client.Actions(), watching) })
}

func newNamespace(terminating bool) *corev1.Namespace {
	n := &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: "a"}}
	if terminating {
		n.DeletionTimestamp = &metav1.Time{Time: time.Unix(1, 0)}
		n.Finalizers = []string{"kubernetes"}
	}
	return n
}

func expectNoChange(t *testing.T, changes <-chan Change) {
	t.Helper()
	select {
	case c := <-changes:
		t.Fatalf("unexpected change %+v", c)
	case <-time.After(300 * time.Millisecond):
	}
}

// TestPolicyStaysUntilTerminatingNamespaceIsGone covers CVE-2024-7598, in which a terminating namespace's policies were
// deleted before the pods that they isolated. The Watch gets no namespace changes, so it must poll.
func TestPolicyStaysUntilTerminatingNamespaceIsGone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, changes := startWatchWithPolicy(t, newNamespace(true))
		if err := client.NetworkingV1().NetworkPolicies("a").Delete(t.Context(), "b", metav1.DeleteOptions{}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * pollInterval)
		expectNoChange(t, changes)
		if err := client.CoreV1().Namespaces().Delete(t.Context(), "a", metav1.DeleteOptions{}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(pollInterval)
		if c := nextChange(t, changes); c.Put != nil || c.Name.String() != "a/b" {
			t.Errorf("unexpected change %+v", c)
		}
	})
}

func TestRecreatedPolicyCancelsDeferredDeletion(t *testing.T) {
	client, changes := startWatchWithPolicy(t, newNamespace(true))
	policies := client.NetworkingV1().NetworkPolicies("a")
	if err := policies.Delete(t.Context(), "b", metav1.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}
	np := parseNetworkPolicy(t, `{metadata: {namespace: a, name: b}, spec: {podSelector: {}}}`)
	if _, err := policies.Create(t.Context(), np, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	if c := nextChange(t, changes); c.Put == nil {
		t.Errorf("unexpected change %+v", c)
	}
	if err := client.CoreV1().Namespaces().Delete(t.Context(), "a", metav1.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}
	expectNoChange(t, changes)
}

func TestDeletionIsDeferredWhileNamespaceListFails(t *testing.T) {
	client, changes := startWatchWithPolicy(t, newNamespace(false))
	apiRecovered := make(chan struct{})
	client.Lock() // PrependReactor does not lock the fake client itself
	client.PrependReactor("list", "namespaces", func(clienttesting.Action) (bool, runtime.Object, error) {
		select {
		case <-apiRecovered:
			return false, nil, nil
		default:
			return true, nil, errors.New("away")
		}
	})
	client.Unlock()
	if err := client.NetworkingV1().NetworkPolicies("a").Delete(t.Context(), "b", metav1.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}
	expectNoChange(t, changes)
	close(apiRecovered)
	if c := nextChange(t, changes); c.Put != nil {
		t.Errorf("unexpected change %+v", c)
	}
}

// TestCatchUpDoesNotWaitForDeletionsInTerminatingNamespace checks that CatchUpIn does not wait for deferred deletions,
// because a namespace may stay in the terminating state forever.
func TestCatchUpDoesNotWaitForDeletionsInTerminatingNamespace(t *testing.T) {
	client := fake.NewClientset(newNamespace(true))
	w := NewWatch(client, newFakeMetadataClient(), func(batch []Change) {
		for _, c := range batch {
			t.Errorf("unexpected change %+v", c)
		}
	})
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	done := make(chan struct{})
	go func() { w.store.deletions.run(ctx); close(done) }()
	for _, name := range []string{"b", "c"} {
		w.store.deletions.forward([]Change{{Name: policy.Name{Namespace: "a", Name: name}}})
		if err := w.CatchUpIn(ctx, "a"); err != nil {
			t.Errorf("CatchUpIn with the deletion of %s deferred: %v", name, err)
		}
	}
	cancel()
	<-done
}

// TestNamespaceCheckIsSkippedIfClusterDeletesPodsFirst checks that a policy deletion is applied without querying the
// namespace only if the cluster deletes pods before policies and the namespace is active.
func TestNamespaceCheckIsSkippedIfClusterDeletesPodsFirst(t *testing.T) {
	for name, c := range map[string]struct {
		server      string
		terminating bool
		wantRequest bool
	}{
		"ordered": {"v1.35.0", false, false}, "terminating namespace": {"v1.35.0", true, true}, "not ordered": {"v1.34.9", false, true},
		"cloud provider version suffix": {"v1.36.2-eks-1234", false, false}, "unparsable version": {"master", false, true},
	} {
		t.Run(name, func(t *testing.T) {
			client := fake.NewClientset(newNamespace(c.terminating))
			client.Discovery().(*fakediscovery.FakeDiscovery).FakedServerVersion = &version.Info{GitVersion: c.server}
			gone := make(chan policy.Name, 1)
			d := newDeferredDeletes(client, func(string) bool { return !c.terminating }, oneByOne(func(c Change) { gone <- c.Name }))
			ctx, cancel := context.WithCancel(t.Context())
			done := make(chan struct{})
			go func() { d.run(ctx); close(done) }()
			kithtest.Eventually(t, "the server version was requested", func() bool {
				d.mu.Lock()
				defer d.mu.Unlock()
				return d.orderedDeletion || !deletesPodsFirst(c.server) && len(client.Actions()) > 0
			})
			d.forward([]Change{{Name: policy.Name{Namespace: "a", Name: "b"}}})
			if c.terminating {
				if err := d.await(ctx, metav1.NamespaceAll); err != nil {
					t.Error(err)
				}
				if len(gone) > 0 {
					t.Error("the policy was deleted before its namespace")
				}
			} else if n := <-gone; n.Name != "b" {
				t.Errorf("got deletion of %s, want a/b", n)
			}
			requested := slices.ContainsFunc(client.Actions(), func(a clienttesting.Action) bool { return a.Matches("list", "namespaces") })
			if requested != c.wantRequest {
				t.Errorf("listed the namespace: got %t, want %t", requested, c.wantRequest)
			}
			cancel()
			<-done
		})
	}
}
