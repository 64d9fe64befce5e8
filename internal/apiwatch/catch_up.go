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

	"github.com/kithnet/kith/internal/paging"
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
	// wentBack is set if the store was ahead of the server before the query, as after an etcd restore.
	wentBack bool
}

// CatchUp blocks until the store of s has received every change in scope that the server had at the time of the call.
// client must be limited to the scope's namespace, and may return only the objects' metadata. Concurrent calls with the
// same scope share their queries.
func CatchUp[L paging.List](ctx context.Context, s *Source, client paging.Resource[L], scope Scope) error {
	called, selectors := time.Now(), s.options
	if scope.Name != "" { // the agent's RBAC role allows list, but not get
		byName := fields.OneTermEqualSelector(metav1.ObjectNameField, scope.Name).String()
		selectors.FieldSelector = strings.TrimSuffix(byName+","+selectors.FieldSelector, ",")
	}
	listed, err := s.queries.do(ctx, scope, func(ctx context.Context) (listing, error) {
		return s.query(ctx, selectingClient[L]{client, selectors})
	})
	if err != nil {
		return fmt.Errorf("list %s: %w", s.options.Name, err)
	}
	caughtUp := func() bool {
		isEqual := s.digest.sumOf(scope) == listed.sum
		isPast := !listed.wentBack && isNewerVersion(s.state.Version, listed.version)
		isConfirmed := s.state.Digest != "" && s.state.Confirmed.After(called)
		return isEqual || isPast || isConfirmed
	}
	if s.await(ctx, 0, caughtUp) == nil {
		return nil
	}
	s.modify(func() { s.lists.awaited++; s.retryNow() })
	defer s.modify(func() { s.lists.awaited-- })
	if err := s.await(ctx, maxPeriod, caughtUp); err != nil {
		return fmt.Errorf("%w of the %s: %w", ErrBehind, s.options.Name, err)
	}
	return nil
}

func (s *Source) query(ctx context.Context, client paging.Resource[paging.List]) (listed listing, err error) {
	reached := s.State().Version
	listed.version, err = paging.Each(ctx, client, metav1.ListOptions{Limit: queryPageSize}, func(o runtime.Object) error {
		listed.sum += fingerprintOf(o.(metav1.Object)).value
		return nil
	})
	listed.wentBack = isNewerVersion(reached, listed.version)
	return listed, err
}

// retryNow ends the backoff after a failure that a successful query has disproved: the server was unreachable, lacked
// the CRD, or denied lists. It must be called with mu held.
func (s *Source) retryNow() {
	if isUnreachable(s.listErr) || apierrors.IsNotFound(s.listErr) || apierrors.IsForbidden(s.listErr) {
		s.lists.notBefore = time.Time{}
	}
	if isUnreachable(s.watchErr) {
		select {
		case s.retryWatch <- struct{}{}:
		default:
		}
	}
}

func isUnreachable(err error) bool { return err != nil && !isResponse(err) }
