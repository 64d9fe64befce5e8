// Package kube is the edge between the API server's pods and namespaces and the identities of this cluster.
//
// Input: a watch of all unfinished pods and all namespaces. Output: changes as values, in the API server's order for each kind.
//
// Invariants: no object is kept, here or in a cache beneath, but for the names of namespaces; a pod on the host network and one that has ended are given
// without addresses, because those are not theirs; after a lost watch the next change says All, so that nothing that
// went meanwhile stays.
//
// Out of scope: what an identity is, and who uses the changes.
package kube

import (
	"context"
	"errors"
	"fmt"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/paging"
)

// unfinished selects the pods to watch. A finished pod has no IP, so the API server reports it as deleted and sends no more events.
const unfinished = "status.phase!=Succeeded,status.phase!=Failed"

// Sink takes the changes. Each function is called from one goroutine, the two from different ones.
type Sink struct {
	Pods       func(identity.PodChange)
	Namespaces func(identity.NamespaceChange)
}

// Watch watches pods and namespaces.
type Watch struct {
	client     kubernetes.Interface
	pods       *feed[identity.Pod, identity.PodKey]
	namespaces *feed[identity.Namespace, string]
	staying    staying
}

// New prepares the watch; Run starts it.
func New(client kubernetes.Interface, sink Sink) *Watch {
	w := &Watch{client: client, pods: newFeed(Pod, identity.Pod.Key, sink.Pods)}
	w.namespaces = newFeed(Namespace, func(n identity.Namespace) string { return n.Name }, func(c identity.NamespaceChange) {
		w.staying.take(c)
		sink.Namespaces(c)
	})
	return w
}

// Stays reports whether there is a namespace that nobody deletes, as far as the watch has said.
func (w *Watch) Stays(namespace string) bool { return w.staying.has(namespace) }

// HasSynced says whether the sink has been given all pods and all namespaces once.
func (w *Watch) HasSynced() bool { return w.pods.hasSynced() && w.namespaces.hasSynced() }

// Synced is closed when HasSynced becomes true.
func (w *Watch) Synced(ctx context.Context) <-chan struct{} {
	done := make(chan struct{})
	go func() {
		for _, synced := range []<-chan struct{}{w.pods.synced, w.namespaces.synced} {
			select {
			case <-synced:
			case <-ctx.Done():
				return
			}
		}
		close(done)
	}()
	return done
}

// CatchUp returns when the sink has been given the pod and its namespace as new as the API server has them now. Of a pod
// or a namespace that it does not have there is nothing to wait for.
func (w *Watch) CatchUp(ctx context.Context, k identity.PodKey) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		which := named(k.Name)
		which.FieldSelector += "," + unfinished // the watch never delivers the version of another pod
		list, err := w.client.CoreV1().Pods(k.Namespace).List(ctx, which)
		if err != nil {
			return fmt.Errorf("get pod %s/%s: %w", k.Namespace, k.Name, err)
		}
		for i := range list.Items {
			err = errors.Join(err, w.pods.given.wait(ctx, list.Items[i].ResourceVersion))
		}
		return err
	})
	g.Go(func() error { return w.CatchUpNamespace(ctx, k.Namespace) })
	return g.Wait()
}

// CatchUpNamespace returns when the sink has been given a namespace as new as the API server has it now.
func (w *Watch) CatchUpNamespace(ctx context.Context, name string) error {
	if err := w.catchUpNamespaces(ctx, named(name)); err != nil {
		return fmt.Errorf("namespace %s: %w", name, err)
	}
	return nil
}

// CatchUpNamespaces returns when the sink has been given all namespaces as new as the API server has them now.
func (w *Watch) CatchUpNamespaces(ctx context.Context) error {
	return w.catchUpNamespaces(ctx, metav1.ListOptions{})
}

func (w *Watch) catchUpNamespaces(ctx context.Context, which metav1.ListOptions) error {
	list, err := w.client.CoreV1().Namespaces().List(ctx, which)
	if err != nil {
		return fmt.Errorf("list namespaces: %w", err)
	}
	for i := range list.Items {
		err = errors.Join(err, w.namespaces.given.wait(ctx, list.Items[i].ResourceVersion))
	}
	return err
}

// named asks for one object by a list, which is what the agent has the right to.
func named(name string) metav1.ListOptions {
	return metav1.ListOptions{FieldSelector: fields.OneTermEqualSelector(metav1.ObjectNameField, name).String()}
}

// Run watches until ctx is done.
func (w *Watch) Run(ctx context.Context) error {
	core, options := w.client.CoreV1(), cache.ReflectorOptions{Name: "identity"}
	pods := cache.NewReflectorWithOptions(paging.ListWatch(w.client, core.Pods(metav1.NamespaceAll), unfinished, w.pods.compact), &corev1.Pod{}, w.pods, options)
	spaces := cache.NewReflectorWithOptions(paging.ListWatch(w.client, core.Namespaces(), "", w.namespaces.compact), &corev1.Namespace{}, w.namespaces, options)
	var g errgroup.Group
	g.Go(func() error { pods.RunWithContext(ctx); return nil })
	g.Go(func() error { spaces.RunWithContext(ctx); return nil })
	return g.Wait()
}
