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

// deferredDeletes delays a policy's deletion until it is known whether its namespace is terminating.
//
// In a terminating namespace, policies may be deleted before the pods that they isolate (CVE-2024-7598, addressed by
// KEP-5080 from Kubernetes 1.33). Such policies stay in effect until the namespace is gone. They also stay while the
// API server is unreachable.
//
// The request is skipped if the cluster deletes pods first and the namespace watch shows the namespace as active. That
// is safe unless the ordering fails and the watch also lags by more than the 5 seconds that the namespace controller
// waits before it starts.
type deferredDeletes struct {
	client kubernetes.Interface
	// reports whether the namespace watch shows it as present and not terminating
	namespaceActive func(namespace string) bool
	onDelete        func(policy.Name) // applies a deletion; called with mu held
	// reports a policy that is kept until its namespace is gone; called with mu held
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

// enqueue handles the deletion of policy n. It applies it at once if that is safe, and otherwise defers it.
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

// cancelAndRun cancels any deferred deletion of policy n, which was added or updated, and calls do with mu held.
func (d *deferredDeletes) cancelAndRun(n policy.Name, do func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if names := d.pending[n.Namespace]; slices.Contains(names, n.Name) {
		// Keep the entry even if it becomes empty: it shows that a goroutine is checking this namespace.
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
			workers.Go(func() error { d.resolveNamespace(ctx, namespace); return nil })
		}
	}
}

// resolveNamespace applies a namespace's deferred deletions once it is known to be active or gone. It retries with
// backoff.
func (d *deferredDeletes) resolveNamespace(ctx context.Context, namespace string) {
	var backoff task.Backoff
	for d.hasPending(namespace) && ctx.Err() == nil {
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

// markTerminating records that a namespace is terminating. Its policies stay in effect, so CatchUp must not wait for
// their deletion.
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

// hasPending reports whether namespace has deferred deletions. If not, it removes the namespace's state.
func (d *deferredDeletes) hasPending(namespace string) bool {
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
