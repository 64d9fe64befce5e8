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
	"k8s.io/client-go/kubernetes"
	"k8s.io/klog/v2"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kube/apiwatch"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/internal/task/overlap"
	"github.com/kithnet/kith/policy"
)

// unansweredCheckInterval is the time after which the query for a namespace is repeated while it is still pending.
const unansweredCheckInterval = 15 * time.Second

// pollInterval is the time between queries for a terminating namespace that the namespace watch does not show as
// terminating. Such a watch is late or absent, and may never report the end of the namespace.
const pollInterval = time.Minute

// deferredDeletes delays a policy's deletion until the API server has confirmed that the policy's namespace is not
// terminating.
//
// In a terminating namespace, policies may be deleted before the pods that they isolate (CVE-2024-7598, addressed by
// KEP-5080 from Kubernetes 1.33). A deleted policy of a terminating namespace therefore stays in effect until the
// namespace is gone. A deleted policy also stays in effect while the API server is unreachable.
//
// The namespace watch may lag, so its report that a namespace is gone only causes another query. While the watch shows
// the namespace as terminating, only await causes queries.
//
// The API server is not queried if the cluster deletes pods before policies and the namespace watch shows the namespace
// as active. This shortcut is unsafe only if two things go wrong at once: the deletion order is violated, and the watch
// lags by more than the 5 seconds that the namespace controller waits before it starts deleting.
//
// await runs for each pod start and each ordering check in a namespace. If the watch shows the namespace as gone or
// active, each such event causes a query, which is repeated at pollInterval while the API server disagrees.
type deferredDeletes struct {
	client kubernetes.Interface
	// reports whether the namespace watch shows the namespace as present and not terminating
	namespaceActive func(namespace string) bool
	sink            func([]Change) // called with mu held
	changed         task.Signal    // notified after each change of pending

	mu              sync.Mutex
	orderedDeletion bool                         // the cluster deletes a namespace's pods before its policies
	count           uint64                       // of all deferred deletions and requested rechecks so far
	pending         map[string]*pendingDeletions // by namespace
	terminating     map[string]bool              // the namespaces that the namespace watch shows as terminating
}

// pendingDeletions holds the deferred deletions of one namespace.
type pendingDeletions struct {
	countByName map[string]uint64 // the value of deferredDeletes.count at each policy's deletion
	checking    bool              // a goroutine is checking the namespace
	added       chan struct{}     // receives after a deletion or a recheck request that the running queries may not cover

	terminatingAt uint64             // the count of the check that found the namespace terminating, or 0
	recheckAt     uint64             // the count of the latest request for a recheck
	stopWaiting   context.CancelFunc // ends the wait for the next check; nil before the first wait
}

func newDeferredDeletes(client kubernetes.Interface, namespaceActive func(string) bool, sink func([]Change)) *deferredDeletes {
	return &deferredDeletes{
		client: client, namespaceActive: namespaceActive, sink: sink, pending: map[string]*pendingDeletions{}, terminating: map[string]bool{},
	}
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
			d.pending[n.Namespace] = &pendingDeletions{countByName: map[string]uint64{}, added: make(chan struct{}, 1)}
		}
		d.count++
		p := d.pending[n.Namespace]
		p.countByName[n.Name] = d.count
		if p.checking {
			task.Wake(p.added)
		}
	}
	d.sink(immediate)
	if len(d.pending) > 0 {
		d.changed.Notify()
	}
}

// await returns once the deletions that are now deferred in namespace, which may be metav1.NamespaceAll, have been
// applied. It does not wait for a terminating namespace, which may stay in that state forever.
//
// For a single namespace, only a new query can show that it is terminating. The namespace watch may lag, and the pods
// of a recreated namespace must not start under the old one's policies.
func (d *deferredDeletes) await(ctx context.Context, namespace string) error {
	changed := d.changed.Subscribe()
	defer d.changed.Unsubscribe(changed)
	for count := d.requestRecheck(namespace); d.isChecking(namespace, count); {
		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("%w: a deleted policy stays in effect until its namespace has been checked: %w", policy.ErrWatchBehind, context.Cause(ctx))
		}
	}
	return nil
}

// requestRecheck causes a new query for a namespace that seems to be terminating. It returns the current count.
func (d *deferredDeletes) requestRecheck(namespace string) uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.requestRecheckLocked(namespace)
	return d.count
}

func (d *deferredDeletes) requestRecheckLocked(namespace string) {
	if p := d.pending[namespace]; p != nil {
		d.count++
		p.recheckAt = d.count
		if p.stopWaiting != nil {
			p.stopWaiting()
			task.Wake(p.added)
		}
	}
}

// recordNamespaces records a change from the namespace watch, and rechecks the namespaces that it shows as active or
// gone.
func (d *deferredDeletes) recordNamespaces(c identity.NamespaceChange) {
	d.mu.Lock()
	defer d.mu.Unlock()
	record := func(namespace string, terminating bool) {
		if terminating {
			d.terminating[namespace] = true
			return
		}
		delete(d.terminating, namespace)
		d.requestRecheckLocked(namespace)
	}
	if c.All {
		clear(d.terminating)
	}
	for _, n := range c.Put {
		record(n.Name, n.Terminating)
	}
	for _, namespace := range c.Delete {
		record(namespace, false)
	}
	if c.All {
		for namespace := range d.pending {
			record(namespace, d.terminating[namespace])
		}
	}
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
		unanswered := namespace == metav1.NamespaceAll && p.terminatingAt == 0 || namespace == name && p.terminatingAt < count
		if unanswered && len(p.namesUpTo(count)) > 0 {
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
				workers.Go(func() { d.applyWhenNamespaceSafe(ctx, namespace, p.added) })
			}
		}
		d.mu.Unlock()
	}
}

// applyWhenNamespaceSafe applies a namespace's deferred deletions once the namespace is known to be active or deleted.
// It retries failed requests with backoff.
func (d *deferredDeletes) applyWhenNamespaceSafe(ctx context.Context, namespace string, added <-chan struct{}) {
	schedule := overlap.Schedule{MaxInterval: func() time.Duration { return d.repeatInterval(namespace) }, Outdated: added}
	check := func(ctx context.Context) (namespaceCheck, error) { return d.checkNamespace(ctx, namespace) }
	for ctx.Err() == nil {
		select {
		case <-added: // the first query covers it
		default:
		}
		var last namespaceCheck
		overlap.Repeat(ctx, schedule, check, func(c namespaceCheck, err error) bool {
			if err != nil {
				return false
			}
			last = c
			return c.terminating || d.applyDeletions(namespace, c.count)
		})
		if !last.terminating {
			return
		}
		waitCtx, stopWaiting := context.WithCancel(ctx)
		d.markTerminating(namespace, last.count, stopWaiting)
		if task.Sleep(waitCtx, pollInterval) && d.isWatchedAsTerminating(namespace) {
			<-waitCtx.Done()
		}
		stopWaiting()
	}
}

// repeatInterval returns the time after which an unanswered query is repeated. Polls keep their interval, so that a
// slow API server gets no more of them than a fast one.
func (d *deferredDeletes) repeatInterval(namespace string) time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	p := d.pending[namespace]
	if isPoll := p.terminatingAt > 0 && p.terminatingAt >= p.recheckAt; isPoll {
		return pollInterval
	}
	return unansweredCheckInterval
}

func (d *deferredDeletes) isWatchedAsTerminating(namespace string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.terminating[namespace]
}

// markTerminating records the result of a check. stopWaiting is called as soon as a newer check is needed.
func (d *deferredDeletes) markTerminating(namespace string, count uint64, stopWaiting context.CancelFunc) {
	d.mu.Lock()
	defer d.mu.Unlock()
	p := d.pending[namespace]
	p.terminatingAt, p.stopWaiting = count, stopWaiting
	if p.recheckAt > count {
		stopWaiting()
	}
	d.changed.Notify()
}

// applyDeletions applies those of the first count deletions that are in namespace. It reports whether none is left.
func (d *deferredDeletes) applyDeletions(namespace string, count uint64) (done bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	p := d.pending[namespace]
	var changes []Change
	for _, name := range p.namesUpTo(count) {
		changes = append(changes, Change{Name: policy.Name{Namespace: namespace, Name: name}})
		delete(p.countByName, name)
	}
	d.sink(changes)
	p.terminatingAt = 0
	done = len(p.countByName) == 0
	if done {
		delete(d.pending, namespace)
	}
	d.changed.Notify()
	return done
}

// namespaceCheck is the API server's answer about a namespace.
type namespaceCheck struct {
	count       uint64 // the value of deferredDeletes.count before the query
	terminating bool   // false if the namespace is active or gone
}

func (d *deferredDeletes) checkNamespace(ctx context.Context, namespace string) (namespaceCheck, error) {
	ctx, cancel := context.WithTimeout(ctx, apiwatch.RequestTimeout)
	defer cancel()
	// client-go logs an error for a request that is canceled during its response, which is routine for these queries.
	ctx = klog.NewContext(ctx, klog.Logger{})
	count := d.currentCount()
	byName := fields.OneTermEqualSelector(metav1.ObjectNameField, namespace).String()
	list, err := d.client.CoreV1().Namespaces().List(ctx, metav1.ListOptions{FieldSelector: byName})
	if err != nil {
		return namespaceCheck{}, fmt.Errorf("check whether namespace %s is terminating: %w", namespace, err)
	}
	terminating := slices.ContainsFunc(list.Items, func(n corev1.Namespace) bool { return n.Name == namespace && n.DeletionTimestamp != nil })
	return namespaceCheck{count, terminating}, nil
}
