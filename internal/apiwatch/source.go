// Package apiwatch keeps a store equal to a collection of API objects, and knows when it last was.
//
// An open watch proves nothing: the API server accepts a watch from a resource version that it has not reached, as
// after an etcd restore, and then stays silent. A Source therefore asks for the server's resource version during each
// watch. An event or a bookmark of at least that version confirms that the store was current at the time of the
// question. Without a confirmation, whatever the cause, the Source lists again. client-go's reflector has no such
// check, and waits up to a minute between lists.
//
// Input: a client for one resource. Output: calls of a Store, and a State for the Monitor of the context.
//
// Invariants:
//   - A failure never changes the store. Only an event or a complete list does.
//   - State.Digest changes only after the store has accepted the change.
//   - A watch that was interrupted is followed by a list, because the server's history may have been replaced meanwhile.
//
// Out of scope: the meaning of the objects, and WatchList (see package paging).
package apiwatch

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"

	"github.com/kithnet/kith/internal/paging"
	"github.com/kithnet/kith/task"
)

// Store receives the changes of a collection, from one goroutine. Update also receives new objects.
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
	// page arrives, so that only one page of full objects is in memory.
	Transform func(any) (any, error)
	// Auxiliary marks a collection that the nftables rules are not compiled from. It is confirmed less often.
	Auxiliary bool
	// ListFailed, if set, receives the error of each failed list.
	ListFailed func(error)
}

// Source lists and watches one collection.
type Source struct {
	options Options
	client  paging.Resource[paging.List]
	store   Store
	retry   chan struct{}
	digest  Digest  // used only by Run
	phase   float64 // random, from 0 to 1

	mu    sync.Mutex
	state State
}

// New returns a Source, which is idle until Run is called.
func New[L paging.List](client paging.Resource[L], store Store, o Options) *Source {
	if o.Transform == nil {
		o.Transform = func(object any) (any, error) { return object, nil }
	}
	return &Source{
		options: o, client: selectingClient[L]{client, o}, store: store, retry: make(chan struct{}, 1), phase: rand.Float64(),
		state: State{Name: o.Name, Auxiliary: o.Auxiliary},
	}
}

// selectingClient adds the selectors of a collection to each request, and a timeout to each page of a list.
type selectingClient[L paging.List] struct {
	next    paging.Resource[L]
	options Options
}

// List implements paging.Resource.
func (c selectingClient[L]) List(ctx context.Context, o metav1.ListOptions) (paging.List, error) {
	ctx, cancel := context.WithTimeout(ctx, pageTimeout)
	defer cancel()
	o.FieldSelector, o.LabelSelector = c.options.FieldSelector, c.options.LabelSelector
	return c.next.List(ctx, o)
}

// Watch implements paging.Resource.
func (c selectingClient[L]) Watch(ctx context.Context, o metav1.ListOptions) (watch.Interface, error) {
	o.FieldSelector, o.LabelSelector = c.options.FieldSelector, c.options.LabelSelector
	return c.next.Watch(ctx, o)
}

// State returns the current state.
func (s *Source) State() State {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state
}

func (s *Source) modify(do func(*State)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	do(&s.state)
}

// RetryNow ends the delay after a failed request, if there is one. Call it when something waits for the collection, and
// the server is known to respond.
func (s *Source) RetryNow() {
	if s.State().Err == nil {
		return
	}
	select {
	case s.retry <- struct{}{}:
	default:
	}
}

// Run follows the collection until ctx is canceled.
func (s *Source) Run(ctx context.Context) {
	s.modify(func(state *State) { state.confirm(time.Now()) })
	m := monitorOf(ctx)
	m.add(s)
	backoff := task.Backoff{First: firstRetryDelay, Last: maxRetryDelay}
	listDue := time.Now() // zero if no list is needed
	for ctx.Err() == nil {
		pace := m.pace()
		var err error
		switch {
		case listDue.IsZero():
		case !time.Now().Before(listDue):
			if err = s.list(ctx); err == nil {
				listDue = time.Time{}
			}
		case s.State().Err != nil:
			err = s.askVersion(ctx).err
		}
		if err == nil {
			started := time.Now()
			if err = s.watch(ctx, pace.watchDuration(s.State())); time.Since(started) > maxRetryDelay {
				backoff.Reset()
			}
		}
		if ctx.Err() != nil {
			return
		}
		if due, needed := s.nextList(err, pace); needed && (listDue.IsZero() || !due.After(time.Now())) {
			listDue = due
		}
		if err == nil || errors.Is(err, errUnconfirmed) {
			continue
		}
		if s.State().Err == nil && !apierrors.IsNotFound(err) {
			m.Log.Warn("failed to follow the API server; keeping the known objects and retrying", "resource", s.options.Name, "error", err)
		}
		s.modify(func(state *State) { state.Err = err })
		select {
		case <-ctx.Done():
		case <-s.retry:
		case <-time.After(pace.retryDelay(backoff.Next(), err) + pace.relistDelay(s.digest.Len(), err)):
		}
	}
}

// nextList returns when to list again after a watch or a list has ended with err. If the watch cannot be resumed, the
// list is due as soon as Run's delay ends. Otherwise the nodes spread their lists over time, and keep watching
// meanwhile.
func (s *Source) nextList(err error, p pace) (due time.Time, needed bool) {
	spread := p.listSpread(s.digest.Len())
	switch {
	case err == nil:
		return time.Time{}, false
	case errors.Is(err, errUnconfirmed):
		// All nodes lose their confirmations together, so each one lists at its own phase of the spread.
		phase := time.Duration(s.phase * float64(spread))
		return time.Now(), s.State().Confirmed.Add(phase).Truncate(spread).Before(time.Now().Add(phase).Truncate(spread))
	case cannotResume(err), apierrors.IsNotFound(err):
		return time.Now(), true
	}
	return time.Now().Add(rand.N(spread + 1)), true
}

// cannotResume reports whether the server no longer has the changes since the store's version.
func cannotResume(err error) bool {
	return errors.Is(err, errAhead) || apierrors.IsResourceExpired(err) || apierrors.IsGone(err) ||
		apierrors.HasStatusCause(err, metav1.CauseTypeResourceVersionTooLarge)
}

// list replaces the content of the store with the server's current objects.
func (s *Source) list(ctx context.Context) error {
	var objects []any
	var digest Digest
	started := time.Now()
	version, err := paging.Each(ctx, s.client, metav1.ListOptions{Limit: paging.PageSize}, func(full runtime.Object) error {
		metadata, err := meta.Accessor(full)
		if err != nil {
			return err
		}
		digest.Put(metadata)
		object, err := s.options.Transform(full)
		objects = append(objects, object)
		return err
	})
	if err == nil {
		err = s.store.Replace(objects, version)
	}
	if err != nil {
		if s.options.ListFailed != nil {
			s.options.ListFailed(err)
		}
		if apierrors.IsNotFound(err) && s.digest.Len() == 0 { // the server lacks the CRD, so the empty store is current
			s.modify(func(state *State) { state.confirm(started) })
		}
		return err
	}
	s.digest = digest
	s.modify(func(state *State) {
		state.confirm(started)
		state.Version, state.Digest = version, digest.String()
		if state.ListsWithoutWatch++; state.ListsWithoutWatch == 1 || apierrors.IsNotFound(state.Err) {
			state.Err = nil
		}
	})
	return nil
}
