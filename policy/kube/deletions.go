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
)

const (
	firstAsk = 50 * time.Millisecond
	lastAsk  = 5 * time.Second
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
	stays  func(namespace string) bool // reports whether the namespace watch shows it as present and not terminating
	leave  func(policy.Name)           // applies a deletion; called with mu held
	stay   func(policy.Name)           // reports a policy that is kept until its namespace is gone; called with mu held
	begun  chan string                 // namespaces whose state must be checked
	ended  chan struct{}               // closed when run returns

	mu      sync.Mutex
	ordered bool                // the cluster deletes a namespace's pods before its policies
	held    map[string][]string // names of policies with a deferred deletion, by namespace
	ending  map[string]bool     // namespaces that are known to be terminating
}

func newDeferredDeletes(client kubernetes.Interface, stays func(string) bool, leave, stay func(policy.Name)) *deferredDeletes {
	return &deferredDeletes{
		client: client, stays: stays, leave: leave, stay: stay, ending: map[string]bool{}, begun: make(chan string), ended: make(chan struct{}), held: map[string][]string{},
	}
}

// enqueue handles the deletion of policy n. It applies it at once if that is safe, and otherwise defers it.
func (d *deferredDeletes) hold(n policy.Name) {
	d.mu.Lock()
	if d.ordered && d.stays(n.Namespace) {
		d.leave(n)
		d.mu.Unlock()
		return
	}
	names := d.held[n.Namespace]
	d.held[n.Namespace] = append(names, n.Name)
	if d.ending[n.Namespace] {
		d.stay(n)
	}
	d.mu.Unlock()
	if len(names) > 0 {
		return
	}
	select {
	case d.begun <- n.Namespace:
	case <-d.ended:
	}
}

// cancelAndRun cancels any deferred deletion of policy n, which was added or updated, and calls do with mu held.
func (d *deferredDeletes) back(n policy.Name, do func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if names := d.held[n.Namespace]; slices.Contains(names, n.Name) {
		// Keep the entry even if it becomes empty: it shows that a goroutine is checking this namespace.
		d.held[n.Namespace] = slices.DeleteFunc(names, func(s string) bool { return s == n.Name })
	}
	do()
}

func (d *deferredDeletes) run(ctx context.Context) {
	defer close(d.ended)
	var asking errgroup.Group
	asking.Go(func() error {
		ordered := learnOrder(ctx, d.client.Discovery())
		d.mu.Lock()
		defer d.mu.Unlock()
		d.ordered = ordered
		return nil
	})
	for {
		select {
		case <-ctx.Done():
			_ = asking.Wait() // the goroutines never return an error
			return
		case namespace := <-d.begun:
			asking.Go(func() error { d.settle(ctx, namespace); return nil })
		}
	}
}

// resolveNamespace applies a namespace's deferred deletions once it is known to be active or gone. It retries with
// backoff.
func (d *deferredDeletes) settle(ctx context.Context, namespace string) {
	delay := firstAsk
	for d.waiting(namespace) && ctx.Err() == nil {
		names := d.names(namespace)
		if err := d.decided(ctx, namespace); err == nil {
			d.release(namespace, names)
			delay = firstAsk
			continue
		}
		select {
		case <-ctx.Done():
		case <-time.After(delay):
		}
		delay = min(2*delay, lastAsk)
	}
}

// markTerminating records that a namespace is terminating. Its policies stay in effect, so CatchUp must not wait for
// their deletion.
func (d *deferredDeletes) end(namespace string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.ending[namespace] = true
	for _, name := range d.held[namespace] {
		d.stay(policy.Name{Namespace: namespace, Name: name})
	}
}

func (d *deferredDeletes) names(namespace string) []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Clone(d.held[namespace])
}

// hasPending reports whether namespace has deferred deletions. If not, it removes the namespace's state.
func (d *deferredDeletes) waiting(namespace string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.held[namespace]) == 0 {
		delete(d.held, namespace)
		delete(d.ending, namespace)
		return false
	}
	return true
}

// applyDeletions applies the deletions among names that are still deferred.
func (d *deferredDeletes) release(namespace string, names []string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.held[namespace] = slices.DeleteFunc(d.held[namespace], func(name string) bool {
		if !slices.Contains(names, name) {
			return false
		}
		d.leave(policy.Name{Namespace: namespace, Name: name})
		return true
	})
}

// awaitActiveOrGone returns nil once the API server shows that the namespace is not terminating or no longer exists.
func (d *deferredDeletes) decided(ctx context.Context, namespace string) error {
	spaces := d.client.CoreV1().Namespaces()
	one := metav1.ListOptions{FieldSelector: fields.OneTermEqualSelector(metav1.ObjectNameField, namespace).String()}
	list, err := spaces.List(ctx, one)
	if err != nil {
		return fmt.Errorf("check whether namespace %s is terminating: %w", namespace, err)
	}
	if !slices.ContainsFunc(list.Items, func(n corev1.Namespace) bool { return n.Name == namespace && n.DeletionTimestamp != nil }) {
		return nil
	}
	d.end(namespace)
	one.ResourceVersion = list.ResourceVersion
	events, err := spaces.Watch(ctx, one)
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
