package apiwatch

import (
	"context"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// confirm checks a watch that has just opened. It asks for the server's resource version shortly before the watch's
// last bookmark. Once the store reaches that version, it has everything that the server had at the time of the question.
// If the store does not reach it, confirm schedules a list.
func (s *Source) confirm(ctx context.Context, w *stream) {
	bookmarkDue := time.Now().Add(w.duration)
	s.mu.Lock()
	lead := confirmationLead + max(s.roundTrip, time.Since(w.requested))
	s.mu.Unlock()
	select {
	case <-ctx.Done():
		return
	case <-time.After(w.duration - lead):
	}
	asked := time.Now()
	target, ok := s.askVersion(ctx)
	if !ok {
		return
	}
	pace, progress := s.monitor.pace(), s.progress.Load()
	period := pace.period(s.State())
	if time.Until(bookmarkDue) < confirmationLead-time.Second {
		bookmarkDue = time.Now().Add(period + confirmationLead) // a late answer needs a later watch's bookmark
	}
	confirmedWithin := func(timeout time.Duration) bool {
		err := s.await(ctx, timeout, func() bool { return !isOlderVersion(s.state.Version, target) })
		if err == nil && ctx.Err() == nil {
			s.modify(func() { s.state.confirm(asked) })
		}
		return err == nil
	}
	if confirmedWithin(time.Until(bookmarkDue)) {
		return
	}
	// The server may have slowed down since its answer. Another round trip gives the bookmark that much more time.
	_, responds := s.askVersion(ctx)
	if confirmedWithin(lagTolerance) || !responds {
		return
	}
	lags := s.progress.Load() != progress
	if lags && confirmedWithin(period+RequestTimeout) {
		return
	}
	s.modify(func() {
		if ctx.Err() != nil {
			return
		}
		if w.ended.Load() && !lags { // a server need not send bookmarks
			s.state.Checked = later(s.state.Checked, asked)
		}
		s.scheduleList(pace)
	})
}

// askVersion requests the server's current resource version, and suspends the watch if the store is ahead of it. Since
// Kubernetes 1.31, the request also advances the server's watch cache to that version, so that the next bookmark has it.
func (s *Source) askVersion(ctx context.Context) (version string, ok bool) {
	reached, asked := s.State().Version, time.Now()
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
			s.versionErr, s.roundTrip = nil, time.Since(asked)
			version, ok = list.GetResourceVersion(), true
		}
	})
	return version, ok
}
