package apiwatch

import (
	"context"
	"slices"
	"sync"
	"time"

	"k8s.io/klog/v2"
)

// querySpacing limits the queries of one Scope while the server is slow. Two queries may run at once. With n running
// queries, the next one waits for up to n-1 times querySpacing, and collects callers meanwhile.
const querySpacing = 500 * time.Millisecond

// sharedQueries lets concurrent callers share a query. A caller gets the result only of a query that started after its
// call, because an earlier query may lack a change that precedes the call. The zero value is ready to use.
type sharedQueries struct {
	mu      sync.Mutex
	byScope map[Scope][]*sharedQuery // the unfinished queries, oldest first; only the last one may not have started
}

type sharedQuery struct {
	timer   *time.Timer // starts the query
	started bool
	callers int
	cancel  context.CancelFunc

	done   chan struct{}
	result listing
	err    error
}

// do returns the result of a call of query, which must be equivalent for all callers with the same scope.
func (s *sharedQueries) do(ctx context.Context, scope Scope, query func(context.Context) (listing, error)) (listing, error) {
	q := s.join(ctx, scope, query)
	select {
	case <-q.done:
		return q.result, q.err
	case <-ctx.Done():
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	q.callers--
	if q.callers == 0 {
		s.finish(scope, q, listing{}, ctx.Err())
	}
	return listing{}, context.Cause(ctx)
}

// join adds a caller to the next query of a scope.
func (s *sharedQueries) join(ctx context.Context, scope Scope, query func(context.Context) (listing, error)) *sharedQuery {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := s.byScope[scope]
	if n := len(all); n > 0 && !all[n-1].started {
		all[n-1].callers++
		return all[n-1]
	}
	// client-go logs an error for a request that is canceled during its response, which is routine for these queries.
	ctx = klog.NewContext(ctx, klog.Logger{})
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	q := &sharedQuery{callers: 1, cancel: cancel, done: make(chan struct{})}
	q.timer = time.AfterFunc(time.Duration(len(all)-1)*querySpacing, func() {
		s.mu.Lock()
		q.started = true
		s.mu.Unlock()
		result, err := query(ctx)
		s.mu.Lock()
		defer s.mu.Unlock()
		s.finish(scope, q, result, err)
	})
	if s.byScope == nil {
		s.byScope = map[Scope][]*sharedQuery{}
	}
	s.byScope[scope] = append(all, q)
	return q
}

// finish ends a query, and starts the one that waits. A successful query also answers all earlier ones, whose responses
// may be lost. finish must be called with mu held.
func (s *sharedQueries) finish(scope Scope, q *sharedQuery, result listing, err error) {
	all := s.byScope[scope]
	first, last := 0, slices.Index(all, q)
	if last < 0 {
		return
	}
	if err != nil {
		first = last
	}
	for _, ended := range all[first : last+1] {
		ended.timer.Stop()
		ended.cancel()
		ended.result, ended.err = result, err
		close(ended.done)
	}
	all = slices.Delete(all, first, last+1)
	if len(all) == 0 {
		delete(s.byScope, scope)
		return
	}
	s.byScope[scope] = all
	if next := all[len(all)-1]; next.timer.Stop() {
		next.timer.Reset(0)
	}
}
