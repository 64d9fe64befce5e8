package apiwatch

import (
	"context"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/internal/task"
)

// confirm checks a watch that has just opened. It asks for the server's resource version shortly before the watch's
// last bookmark. Once the store reaches that version, it has everything that the server had at the time of the request.
// If the store does not reach it, confirm schedules a list.
func (s *Source) confirm(ctx context.Context, w *stream) {
	s.mu.Lock()
	lead := confirmationLead + max(s.roundTrip, time.Since(w.requested))
	s.mu.Unlock()
	if !task.Sleep(ctx, w.duration-lead) {
		return
	}
	requested := time.Now()
	target, ok := s.awaitVersion(ctx)
	if !ok {
		return
	}
	pace := s.monitor.pace()
	reached := func() bool { return !isOlderVersion(s.state.Version, target) }
	// While a list that the store needs keeps failing, resource versions prove nothing.
	isValid := func() bool { return ctx.Err() == nil && s.listErr == nil }
	period, progress := pace.period(s.State()), s.progress.Load()
	respondedLate := time.Until(w.due) < confirmationLead-time.Second

	s.awaitLastBookmark(ctx, w, reached)
	s.modify(func() {
		if isValid() && w.ended { // a server need not send bookmarks
			s.state.Checked = later(s.state.Checked, requested)
		}
	})
	if respondedLate || s.progress.Load() != progress { // the bookmark of a later watch may still reach the target
		_ = s.await(ctx, period+confirmationLead, reached)
	}
	s.modify(func() {
		switch {
		case !isValid():
		case reached():
			s.state.confirm(requested)
		case w.isForCheck || s.isAwaitedSince(requested): // a user waits, or a query has shown that the watch withholds a change
			s.lists.due = s.lists.slotAfter(time.Now(), pace.shortListSpread(s.digest.Len()))
		default:
			s.scheduleList(pace)
		}
	})
}

// checkOnRequest adds a short watch after each call of Monitor.Check, because only the end of a watch causes a
// bookmark.
func (s *Source) checkOnRequest(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.checkRequested:
		}
		s.startWatch(ctx, &stream{duration: shortWatchDuration, isForCheck: true})
		task.Sleep(ctx, minCheckInterval)
	}
}

// awaitLastBookmark returns once reached is true, the watch has ended, or its end is overdue.
func (s *Source) awaitLastBookmark(ctx context.Context, w *stream, reached func() bool) {
	var lag time.Duration
	done := func() bool { lag = s.watchLag; return reached() || w.ended }
	if s.await(ctx, time.Until(w.due)+time.Second, done) == nil {
		return
	}
	// The server may have slowed down since its answer. Another round trip gives the watch that much more time.
	s.requestVersion(ctx)
	_ = s.await(ctx, lag+lagTolerance-time.Second, done)
}

// awaitVersion calls requestVersion until it succeeds, or its backoff has reached the limit.
func (s *Source) awaitVersion(ctx context.Context) (version string, ok bool) {
	for backoff := firstRetryDelay; ; backoff *= 2 {
		version, ok = s.requestVersion(ctx)
		if ok || backoff > maxRetryDelay {
			return version, ok
		}
		if !task.Sleep(ctx, jitter(backoff)) {
			return "", false
		}
	}
}

// requestVersion requests the server's current resource version, and suspends the watch if the store is ahead of it.
// Since Kubernetes 1.31, the request also advances the server's watch cache to that version, so that the next bookmark
// has it.
func (s *Source) requestVersion(ctx context.Context) (version string, ok bool) {
	reached, requested := s.State().Version, time.Now()
	list, err := s.client.List(ctx, metav1.ListOptions{Limit: 1})
	pace := s.monitor.pace()
	s.modify(func() {
		switch {
		case ctx.Err() != nil:
		case err != nil:
			s.versionErr = err
		case isNewerVersion(reached, list.GetResourceVersion()):
			s.suspendWatch(pace, errAhead)
		default:
			s.versionErr, s.roundTrip = nil, time.Since(requested)
			version, ok = list.GetResourceVersion(), true
		}
	})
	return version, ok
}
