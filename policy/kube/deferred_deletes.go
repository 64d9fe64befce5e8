package kube

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/kubernetes"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/task"
)

// deferredDeletes delays a policy's deletion until the API server has confirmed that the policy's namespace is not
// terminating.
//
// In a terminating namespace, policies may be deleted before the pods that they isolate (CVE-2024-7598, addressed by
// KEP-5080 from Kubernetes 1.33). A deleted policy of a terminating namespace therefore stays in effect until the
// namespace is gone. A deleted policy also stays in effect while the API server is unreachable.
//
// The API server is not queried if the cluster deletes pods before policies and the namespace watch shows the namespace
// as active. This shortcut is unsafe only if two things go wrong at once: the deletion order is violated, and the watch
// lags by more than the 5 seconds that the namespace controller waits before it starts deleting.
type deferredDeletes struct {
	client kubernetes.Interface
	// reports whether the namespace watch shows the namespace as present and not terminating
	namespaceActive func(namespace string) bool
	onDelete        func(policy.Name) // applies a deletion; called with mu held
	// called for a deleted policy that stays in effect until its terminating namespace is gone; called with mu held
	onRetain      func(policy.Name)
	checkRequests chan string   // namespaces whose state must be checked
	stopped       chan struct{} // closed when run returns

	mu              sync.Mutex
	orderedDeletion bool                // the cluster deletes a namespace's pods before its policies
	pending         map[string][]string // names of policies with a deferred deletion, by namespace
	terminating     map[string]bool     // namespaces that are known to be terminating
}

func newDeferredDeletes(client kubernetes.Interface, namespaceActive func(string) bool, onDelete, onRetain func(policy.Name)) *deferredDeletes {
	return &deferredDeletes{
		client: client, namespaceActive: namespaceActive, onDelete: onDelete, onRetain: onRetain, terminating: map[string]bool{}, checkRequests: make(chan string), stopped: make(chan struct{}), pending: map[string][]string{},
	}
}

// enqueue handles the deletion of policy n. The deletion is applied at once if the namespace is known to be safe, and
// is otherwise deferred until the namespace has been checked.
func (d *deferredDeletes) enqueue(n policy.Name) {
	d.mu.Lock()
	if d.orderedDeletion && d.namespaceActive(n.Namespace) {
		d.onDelete(n)
		d.mu.Unlock()
		return
	}
	names := d.pending[n.Namespace]
	d.pending[n.Namespace] = append(names, n.Name)
	if d.terminating[n.Namespace] {
		d.onRetain(n)
	}
	d.mu.Unlock()
	if len(names) > 0 {
		return
	}
	select {
	case d.checkRequests <- n.Namespace:
	case <-d.stopped:
	}
}

// cancelAndRun is called when policy n is added or updated. It cancels any deferred deletion of n, and then calls do
// with mu held.
func (d *deferredDeletes) cancelAndRun(n policy.Name, do func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if names := d.pending[n.Namespace]; slices.Contains(names, n.Name) {
		// Keep the map entry even if the list becomes empty: the entry shows that a goroutine is checking this
		// namespace.
		d.pending[n.Namespace] = slices.DeleteFunc(names, func(s string) bool { return s == n.Name })
	}
	do()
}

func (d *deferredDeletes) run(ctx context.Context) {
	defer close(d.stopped)
	var workers errgroup.Group
	workers.Go(func() error {
		ordered := detectOrderedDeletion(ctx, d.client.Discovery())
		d.mu.Lock()
		defer d.mu.Unlock()
		d.orderedDeletion = ordered
		return nil
	})
	for {
		select {
		case <-ctx.Done():
			_ = workers.Wait() // the goroutines never return an error
			return
		case namespace := <-d.checkRequests:
			workers.Go(func() error { d.applyWhenNamespaceSafe(ctx, namespace); return nil })
		}
	}
}

// applyWhenNamespaceSafe applies a namespace's deferred deletions once the namespace is known to be active or deleted.
// It retries failed requests with backoff.
func (d *deferredDeletes) applyWhenNamespaceSafe(ctx context.Context, namespace string) {
	var backoff task.Backoff
	for d.hasPendingOrCleanUp(namespace) && ctx.Err() == nil {
		names := d.pendingNames(namespace)
		if err := d.awaitActiveOrGone(ctx, namespace); err == nil {
			d.applyDeletions(namespace, names)
			backoff.Reset()
			continue
		}
		select {
		case <-ctx.Done():
		case <-time.After(backoff.Next()):
		}
	}
}

// markTerminating records that a namespace is terminating. Its deleted policies stay in effect, so they are passed to
// onRetain, which keeps Watch.CatchUp from waiting for their deletion.
func (d *deferredDeletes) markTerminating(namespace string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.terminating[namespace] = true
	for _, name := range d.pending[namespace] {
		d.onRetain(policy.Name{Namespace: namespace, Name: name})
	}
}

func (d *deferredDeletes) pendingNames(namespace string) []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Clone(d.pending[namespace])
}

// hasPendingOrCleanUp reports whether namespace has deferred deletions. If it has none, the namespace's state is
// removed.
func (d *deferredDeletes) hasPendingOrCleanUp(namespace string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.pending[namespace]) == 0 {
		delete(d.pending, namespace)
		delete(d.terminating, namespace)
		return false
	}
	return true
}

// applyDeletions applies the deletions among names that are still deferred.
func (d *deferredDeletes) applyDeletions(namespace string, names []string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.pending[namespace] = slices.DeleteFunc(d.pending[namespace], func(name string) bool {
		if !slices.Contains(names, name) {
			return false
		}
		d.onDelete(policy.Name{Namespace: namespace, Name: name})
		return true
	})
}

// awaitActiveOrGone returns nil once the API server shows that the namespace is not terminating or no longer exists.
func (d *deferredDeletes) awaitActiveOrGone(ctx context.Context, namespace string) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute) // the caller lists again, in case the watch is silent
	defer cancel()
	namespaces := d.client.CoreV1().Namespaces()
	one := metav1.ListOptions{FieldSelector: fields.OneTermEqualSelector(metav1.ObjectNameField, namespace).String()}
	list, err := namespaces.List(ctx, one)
	if err != nil {
		return fmt.Errorf("check whether namespace %s is terminating: %w", namespace, err)
	}
	if !slices.ContainsFunc(list.Items, func(n corev1.Namespace) bool { return n.Name == namespace && n.DeletionTimestamp != nil }) {
		return nil
	}
	d.markTerminating(namespace)
	one.ResourceVersion = list.ResourceVersion
	events, err := namespaces.Watch(ctx, one)
	if err != nil {
		return fmt.Errorf("wait for deletion of namespace %s: %w", namespace, err)
	}
	defer events.Stop()
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case e, open := <-events.ResultChan():
			if !open {
				return fmt.Errorf("wait for deletion of namespace %s: the watch ended first", namespace)
			}
			if n, ok := e.Object.(*corev1.Namespace); ok && n.Name == namespace && e.Type == watch.Deleted {
				return nil
			}
		}
	}
}
