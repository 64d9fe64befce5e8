// Package kube watches all unfinished Pods and all Namespaces, and converts their events to identity.Change values, in
// the API server's order for each kind.
//
// Invariants:
//   - No objects are cached. Only the names of namespaces are kept.
//   - Host-network and terminated pods are reported without IPs, because the IPs in their status are not theirs.
//   - After a relist, the change has All set, so that objects deleted in the meantime are dropped.
//
// Out of scope: computing identities (package identity).
package kube

import (
	"context"

	"golang.org/x/sync/errgroup"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kube/apiwatch"
)

// Sink receives pod and namespace changes. Each function is called from one goroutine at a time, but OnPodChange and
// OnNamespaceChange may run concurrently with each other.
type Sink struct {
	OnPodChange       func(identity.PodChange)
	OnNamespaceChange func(identity.NamespaceChange)
}

// Watch watches pods and namespaces.
type Watch struct {
	client                     kubernetes.Interface
	pods                       *forwardingStore[identity.Pod, identity.PodKey]
	namespaces                 *forwardingStore[identity.Namespace, string]
	activeNamespaces           activeNamespaceSet
	podSource, namespaceSource *apiwatch.Source
}

// New returns a Watch, which is idle until Run is called.
func New(client kubernetes.Interface, sink Sink) *Watch {
	w := &Watch{client: client, pods: newForwardingStore(ConvertPod, identity.Pod.Key, sink.OnPodChange)}
	w.namespaces = newForwardingStore(ConvertNamespace, func(n identity.Namespace) string { return n.Name }, func(c identity.NamespaceChange) {
		w.activeNamespaces.applyChange(c)
		sink.OnNamespaceChange(c)
	})
	core := client.CoreV1()
	w.podSource = apiwatch.New(core.Pods(metav1.NamespaceAll), w.pods,
		apiwatch.Options{Name: apiwatch.Pods, FieldSelector: apiwatch.UnfinishedPods, Transform: w.pods.compact})
	w.namespaceSource = apiwatch.New(core.Namespaces(), w.namespaces, apiwatch.Options{Name: apiwatch.Namespaces, Transform: w.namespaces.compact})
	return w
}

// IsNamespaceActive reports whether the namespace exists and is not terminating, according to the events so far.
func (w *Watch) IsNamespaceActive(namespace string) bool { return w.activeNamespaces.has(namespace) }

// HasSynced reports whether the sink has received the initial lists of pods and namespaces.
func (w *Watch) HasSynced() bool { return w.pods.hasSynced() && w.namespaces.hasSynced() }

// CatchUp blocks until the sink has received at least the API server's current versions of the pod and its namespace.
// It does not wait for the creation of an object that does not exist.
func (w *Watch) CatchUp(ctx context.Context, k identity.PodKey) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return w.CatchUpPod(ctx, k) })
	g.Go(func() error { return w.CatchUpNamespace(ctx, k.Namespace) })
	return g.Wait()
}

// CatchUpPod blocks until the sink has received at least the API server's current state of a pod.
func (w *Watch) CatchUpPod(ctx context.Context, k identity.PodKey) error {
	return apiwatch.CatchUp(ctx, w.podSource, w.client.CoreV1().Pods(k.Namespace), apiwatch.Scope{Namespace: k.Namespace, Name: k.Name})
}

// CatchUpNamespace blocks until the sink has received at least the API server's current state of a namespace.
func (w *Watch) CatchUpNamespace(ctx context.Context, name string) error {
	return apiwatch.CatchUp(ctx, w.namespaceSource, w.client.CoreV1().Namespaces(), apiwatch.Scope{Name: name})
}

// CatchUpNamespaces blocks until the sink has received at least the API server's current state of all namespaces.
func (w *Watch) CatchUpNamespaces(ctx context.Context) error {
	return apiwatch.CatchUp(ctx, w.namespaceSource, w.client.CoreV1().Namespaces(), apiwatch.Scope{})
}

// Run watches until ctx is canceled.
func (w *Watch) Run(ctx context.Context) error {
	var g errgroup.Group
	g.Go(func() error { w.podSource.Run(ctx); return nil })
	g.Go(func() error { w.namespaceSource.Run(ctx); return nil })
	return g.Wait()
}
