// Package apiwatch keeps a store equal to a collection of API objects, and knows when it last was.
//
// An open watch proves nothing: the API server accepts a watch from a resource version that it has not reached, as
// after an etcd restore, and then stays silent. client-go's reflector does not notice that, and stops watching while it
// lists. A Source has three activities, none of which waits for another's requests:
//
//	watch.go    follows the changes, and requests each watch before the previous one has ended
//	confirm.go  asks for the server's resource version during each watch, and waits for the store to reach it
//	list.go     lists the collection at the start, and when the other two have reason to doubt the store
//
// Input: a client for one resource. Output: calls of a Store, and a State for the Monitor of the context.
//
// Invariants:
//   - A failure never changes the store. Only an event or a complete list does.
//   - The store never returns to an earlier state, unless the server does.
//   - State.Digest changes only after the store has accepted the change.
//   - A watch that was interrupted is followed by a list, because the server's history may have been replaced
//     meanwhile.
//
// Out of scope: the meaning of the objects, and WatchList (see package paging).
package apiwatch

import (
	"cmp"
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"

	"github.com/kithnet/kith/internal/kube/paging"
	"github.com/kithnet/kith/internal/task"
)

// Store receives the changes of a collection, from one goroutine at a time. Update also receives new objects.
type Store interface {
	Update(object any) error
	Delete(object any) error
	Replace(objects []any, resourceVersion string) error
}

// Options describes a collection.
type Options struct {
	// Name is the value of agentapi.Input.Resource.
	Name                         string
	FieldSelector, LabelSelector string
	// Transform, if set, replaces each object before the store receives it. It is applied to each page of a list as the
	// page arrives, so that only one page of full objects is in memory. It never runs concurrently with itself or with
	// the store.
	Transform func(any) (any, error)
	// Auxiliary marks a collection that the nftables rules are not compiled from. It is confirmed less often.
	Auxiliary bool
	// ListFailed, if set, receives the error of each failed list.
	ListFailed func(error)
}

// Source lists and watches one collection.
type Source struct {
	options   Options
	client    paging.Resource[paging.List]
	store     Store
	monitor   *Monitor // set by Run, with mu held
	running   sync.WaitGroup
	queries   sharedQueries
	progress  atomic.Uint64          // counts the events and bookmarks that have advanced a watch
	delivered atomic.Pointer[string] // see recordDelivery

	changed        task.Signal // notified after each call of modify
	listsChanged   task.Signal // notified after a change of lists
	retryWatch     chan struct{}
	checkRequested chan struct{}

	// storeMu serializes the calls of the store and of the functions in options. It is locked before mu.
	storeMu sync.Mutex
	// duringList has the last event of each object since the running list began. It is nil if no list is running.
	duringList map[uint64]change

	mu                            sync.Mutex
	state                         State
	digest                        Digest
	lists                         listSchedule
	waiters                       map[*waiter]struct{}
	stopWatching                  context.CancelFunc // nil while the watch cannot resume without a list
	roundTrip                     time.Duration      // of the last request for the server's version
	watchLag                      time.Duration      // how late the last watch ended
	expiredWatches                int                // the number of watches that could not resume since one worked
	listErr, watchErr, versionErr error
}

// New returns a Source, which is idle until Run is called.
func New[L paging.List](client paging.Resource[L], store Store, o Options) *Source {
	if o.Transform == nil {
		o.Transform = func(object any) (any, error) { return object, nil }
	}
	return &Source{
		options: o, client: selectingClient[L]{client, o}, store: store,
		retryWatch: make(chan struct{}), checkRequested: make(chan struct{}, 1),
		state: State{Name: o.Name, Auxiliary: o.Auxiliary}, waiters: map[*waiter]struct{}{},
		lists: listSchedule{due: time.Now(), origin: time.Now(), phase: rand.Float64()},
	}
}

// selectingClient adds the selectors of a collection to each request, and a timeout to each page of a list.
type selectingClient[L paging.List] struct {
	next    paging.Resource[L]
	options Options
}

// List implements paging.Resource.
func (c selectingClient[L]) List(ctx context.Context, o metav1.ListOptions) (paging.List, error) {
	ctx, cancel := context.WithTimeout(ctx, RequestTimeout)
	defer cancel()
	o.FieldSelector, o.LabelSelector = c.options.FieldSelector, c.options.LabelSelector
	return c.next.List(ctx, o)
}

// Watch implements paging.Resource.
func (c selectingClient[L]) Watch(ctx context.Context, o metav1.ListOptions) (watch.Interface, error) {
	o.FieldSelector, o.LabelSelector = c.options.FieldSelector, c.options.LabelSelector
	return c.next.Watch(ctx, o)
}

// Run follows the collection until ctx is canceled.
func (s *Source) Run(ctx context.Context) {
	s.modify(func() {
		s.monitor = monitorOf(ctx)
		s.state.confirm(time.Now())
	})
	s.monitor.add(s)
	s.keepListing(ctx)
	s.running.Wait()
}

// State returns the current state.
func (s *Source) State() State {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state
}

// modify calls change with mu held, and wakes the goroutines that wait for a change.
func (s *Source) modify(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	lists, wasFailing := s.lists, s.isFailing()
	change()
	s.state.Err = cmp.Or(s.listErr, s.watchErr, s.versionErr)
	if !wasFailing && s.isFailing() && !apierrors.IsNotFound(s.state.Err) {
		s.monitor.Log.Warn("failed to follow the API server; keeping the known objects and retrying", "resource", s.options.Name, "error", s.state.Err)
	}
	s.changed.Notify()
	if s.lists != lists {
		s.listsChanged.Notify()
	}
}

// isFailing reports whether the Source has an error that is not routine. An expired watch is routine unless it expires
// again after the next list: the watch cache of a new CRD can start after the version of the first list. It must be
// called with mu held.
func (s *Source) isFailing() bool {
	expiredOnce := s.listErr == nil && apierrors.IsResourceExpired(s.watchErr) && s.expiredWatches == 1
	return s.state.Err != nil && !expiredOnce
}

// await returns nil once holds, which is called with mu held, returns true.
func (s *Source) await(ctx context.Context, timeout time.Duration, holds func() bool) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	changed := s.changed.Subscribe()
	defer s.changed.Unsubscribe(changed)
	for {
		s.mu.Lock()
		done := holds()
		s.mu.Unlock()
		if done {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}
