package kube

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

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
	sink            func([]Change) // called with mu held
	changed         task.Signal    // notified after each change of pending

	mu              sync.Mutex
	orderedDeletion bool                         // the cluster deletes a namespace's pods before its policies
	count           uint64                       // of all deferred deletions so far
	pending         map[string]*pendingDeletions // by namespace
}

// pendingDeletions holds the deferred deletions of one namespace.
type pendingDeletions struct {
	countByName map[string]uint64 // the value of deferredDeletes.count at each policy's deletion
	checking    bool              // a goroutine is checking the namespace
	terminating bool
}

func newDeferredDeletes(client kubernetes.Interface, namespaceActive func(string) bool, sink func([]Change)) *deferredDeletes {
	return &deferredDeletes{client: client, namespaceActive: namespaceActive, sink: sink, pending: map[string]*pendingDeletions{}}
}

// forward passes changes to the sink in one call, except for the deletions whose namespace must be checked first. A
// change of a policy replaces its deferred deletion.
func (d *deferredDeletes) forward(changes []Change) {
	d.mu.Lock()
	defer d.mu.Unlock()
	immediate := changes[:0]
	for _, c := range changes {
		n := c.Name
		if p := d.pending[n.Namespace]; p != nil {
			delete(p.countByName, n.Name)
		}
		isSafe := d.orderedDeletion && d.namespaceActive(n.Namespace)
		if c.Put != nil || isSafe {
			immediate = append(immediate, c)
			continue
		}
		if d.pending[n.Namespace] == nil {
			d.pending[n.Namespace] = &pendingDeletions{countByName: map[string]uint64{}}
		}
		d.count++
		d.pending[n.Namespace].countByName[n.Name] = d.count
	}
	d.sink(immediate)
	if len(d.pending) > 0 {
		d.changed.Notify()
	}
}

// await returns once the deletions that are now deferred in namespace, which may be metav1.NamespaceAll, have been
// applied. It does not wait for a terminating namespace, which may stay in that state forever.
func (d *deferredDeletes) await(ctx context.Context, namespace string) error {
	changed := d.changed.Subscribe()
	defer d.changed.Unsubscribe(changed)
	for count := d.currentCount(); d.isChecking(namespace, count); {
		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("%w: a deleted policy stays in effect until its namespace has been checked: %w", policy.ErrBehind, context.Cause(ctx))
		}
	}
	return nil
}

func (d *deferredDeletes) currentCount() uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.count
}

// isChecking reports whether one of the first count deletions waits for a response about namespace.
func (d *deferredDeletes) isChecking(namespace string, count uint64) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	for name, p := range d.pending {
		matches := namespace == metav1.NamespaceAll || namespace == name
		if matches && !p.terminating && len(p.namesUpTo(count)) > 0 {
			return true
		}
	}
	return false
}

func (p *pendingDeletions) namesUpTo(count uint64) (names []string) {
	for name, n := range p.countByName {
		if n <= count {
			names = append(names, name)
		}
	}
	return names
}

func (d *deferredDeletes) run(ctx context.Context) {
	var workers sync.WaitGroup
	defer workers.Wait()
	workers.Go(func() {
		ordered := detectOrderedDeletion(ctx, d.client.Discovery())
		d.mu.Lock()
		defer d.mu.Unlock()
		d.orderedDeletion = ordered
	})
	for changed := d.changed.Subscribe(); ; {
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
		d.mu.Lock()
		for namespace, p := range d.pending {
			if !p.checking {
				p.checking = true
				workers.Go(func() { d.applyWhenNamespaceSafe(ctx, namespace) })
			}
		}
		d.mu.Unlock()
	}
}

// applyWhenNamespaceSafe applies a namespace's deferred deletions once the namespace is known to be active or deleted.
// It retries failed requests with backoff.
func (d *deferredDeletes) applyWhenNamespaceSafe(ctx context.Context, namespace string) {
	for backoff := (task.Backoff{}); ctx.Err() == nil; {
		// A watch that has lasted is replaced at once, because the namespace may be created again at any time.
		count, nextAttempt := d.currentCount(), time.After(backoff.Next())
		if err := d.awaitActiveOrGone(ctx, namespace); err == nil {
			d.applyDeletions(namespace, count)
			return
		}
		select {
		case <-ctx.Done():
		case <-nextAttempt:
		}
	}
}

func (d *deferredDeletes) markTerminating(namespace string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.pending[namespace].terminating = true
	d.changed.Notify()
}

// applyDeletions applies those of the first count deletions that are in namespace. Later ones get another check.
func (d *deferredDeletes) applyDeletions(namespace string, count uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	p := d.pending[namespace]
	var changes []Change
	for _, name := range p.namesUpTo(count) {
		changes = append(changes, Change{Name: policy.Name{Namespace: namespace, Name: name}})
		delete(p.countByName, name)
	}
	d.sink(changes)
	p.checking, p.terminating = false, false
	if len(p.countByName) == 0 {
		delete(d.pending, namespace)
	}
	d.changed.Notify()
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
