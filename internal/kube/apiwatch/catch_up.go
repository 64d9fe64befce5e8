package apiwatch

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/kithnet/kith/internal/kube/paging"
	"github.com/kithnet/kith/internal/task"
)

// ErrBehind means that CatchUp ended before the watch had delivered the listed objects.
var ErrBehind = errors.New("it has not delivered the current version")

// queryPageSize is the page size of CatchUp's lists. It is large, because pod starts wait for every page.
const queryPageSize = 5000

// Scope is a part of a collection: one object, one namespace or, if it is the zero value, everything.
type Scope struct{ Namespace, Name string }

// listing identifies the objects that the server had in a Scope.
type listing struct {
	sum     uint64 // as in Digest.sumOf
	version string
}

var errDiverged = errors.New("the API server's objects differ from those that its watch delivered, as after an etcd restore")

// waiter is a call of CatchUp. Its query may be answered after the store has moved on, so it records the states that
// the store has had since the call.
type waiter struct {
	scope  Scope
	called deliveryPoint
	behind time.Time // when the query showed that the store is behind, or zero
	sums   map[uint64]bool
	// listStarted and listVersion describe the last list that the store has received since the call.
	listStarted time.Time
	listVersion string
}

// CatchUp blocks until the store of s has received every change in scope that the server had at the time of the call.
// client must be limited to the scope's namespace, and may return only the objects' metadata. Concurrent calls with the
// same scope share their queries. If the server lags behind what another watch of the process has delivered, CatchUp
// takes MaxServerLag, so that it also covers every write before that delivery.
func CatchUp[L paging.List](ctx context.Context, s *Source, client paging.Resource[L], scope Scope) error {
	s.mu.Lock()
	monitor := s.monitor
	s.mu.Unlock()
	w := &waiter{scope: scope, called: monitor.deliveryPoint(), sums: map[uint64]bool{}}
	s.mu.Lock()
	s.waiters[w], w.sums[s.digest.sumOf(scope)] = struct{}{}, true
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.waiters, w)
	}()
	selectors := s.options
	if scope.Name != "" { // the agent's RBAC role allows list, but not get
		byName := fields.OneTermEqualSelector(metav1.ObjectNameField, scope.Name).String()
		selectors.FieldSelector = strings.TrimSuffix(byName+","+selectors.FieldSelector, ",")
	}
	runQuery := func(ctx context.Context) (listing, error) { return query(ctx, selectingClient[L]{client, selectors}) }
	listed, err := s.queries.do(ctx, scope, runQuery)
	if err == nil && w.called.mustRepeat(ctx, listed.version) {
		listed, err = s.queries.do(ctx, scope, runQuery)
	}
	if err != nil {
		return fmt.Errorf("list %s: %w", s.options.Name, err)
	}
	if err := s.awaitListing(ctx, w, listed); err != nil {
		return fmt.Errorf("%w of the %s: %w", ErrBehind, s.options.Name, err)
	}
	return nil
}

// awaitListing waits until the store has, or has had, the listed objects. Reaching their resource version is not
// enough, because a restored etcd uses the same versions for other changes.
func (s *Source) awaitListing(ctx context.Context, w *waiter, listed listing) error {
	reached := func() bool { return !isOlderVersion(s.state.Version, listed.version) }
	caughtUp := func() bool {
		isEqual := s.digest.sumOf(w.scope) == listed.sum
		wasEqual := reached() && w.sums[listed.sum]
		hasNewerList := w.called.isCoveredBy(w.listStarted, w.listVersion) || !isOlderVersion(w.listVersion, listed.version)
		return isEqual || wasEqual || hasNewerList
	}
	if s.await(ctx, 0, caughtUp) == nil {
		return nil
	}
	s.modify(func() {
		w.behind = time.Now()
		s.lists.awaited++
		s.retryNow()
	})
	defer s.modify(func() { s.lists.awaited-- })
	var done bool
	err := s.await(ctx, maxPeriod, func() bool { done = caughtUp(); return done || reached() })
	if done || err != nil {
		return err
	}
	pace := s.monitor.pace()
	s.modify(func() {
		if s.stopWatching != nil && !caughtUp() {
			s.suspendWatch(pace, errDiverged)
		}
	})
	return s.await(ctx, maxPeriod, caughtUp)
}

// isAwaitedSince reports whether a CatchUp has been waiting for the store since before t. It must be called with mu
// held.
func (s *Source) isAwaitedSince(t time.Time) bool {
	for w := range s.waiters {
		if !w.behind.IsZero() && w.behind.Before(t) {
			return true
		}
	}
	return false
}

func query(ctx context.Context, client paging.Resource[paging.List]) (listed listing, err error) {
	listed.version, err = paging.Each(ctx, client, metav1.ListOptions{Limit: queryPageSize}, func(o runtime.Object) error {
		listed.sum += fingerprintOf(o.(metav1.Object)).value
		return nil
	})
	return listed, err
}

// retryNow shortens the backoffs, because a query has just succeeded. An overloaded server may still fail a full list,
// and one that throttles the agent is left alone. retryNow must be called with mu held.
func (s *Source) retryNow() {
	switch err := s.listErr; {
	case err == nil, apierrors.IsTooManyRequests(err):
	case !isResponse(err), apierrors.IsNotFound(err), apierrors.IsForbidden(err), apierrors.IsUnauthorized(err):
		s.lists.notBefore = time.Time{}
	case time.Until(s.lists.notBefore) > maxRetryDelay:
		s.lists.notBefore = time.Now().Add(maxRetryDelay)
	}
	if !apierrors.IsTooManyRequests(s.watchErr) {
		task.Wake(s.retryWatch)
	}
}
