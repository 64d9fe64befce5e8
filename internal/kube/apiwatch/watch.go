package apiwatch

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/resourceversion"
	"k8s.io/apimachinery/pkg/watch"
)

var (
	errAhead       = errors.New("the API server's resource version went back, as after an etcd restore")
	errInterrupted = errors.New("the watch was interrupted")
	errSilent      = errors.New("the watch is silent")
)

// stream is one watch request.
type stream struct {
	requested  time.Time
	duration   time.Duration // after which the server is asked to end the watch
	position   string        // the resource version that the watch has reached
	due        time.Time     // when the end of the open watch should arrive
	ended      bool          // the server has ended the watch as asked; guarded by Source.mu
	isForCheck bool          // Monitor.Check has caused the watch
}

// keepWatching requests one watch after another until ctx is canceled. It requests the next watch when the previous one
// is due to end, because waiting for a slow server to report the end would double the delay of a change.
func (s *Source) keepWatching(ctx context.Context) {
	var backoff time.Duration
	for ctx.Err() == nil {
		pace, state := s.monitor.pace(), s.State()
		end := time.Now().Add(confirmationLead) // checks at once whether etcd was restored, and gets an early bookmark
		if backoff == 0 {
			end = s.monitor.watchEnd(pace, state)
		}
		w := &stream{duration: (time.Until(end) + time.Second - 1).Truncate(time.Second)}
		result := s.startWatch(ctx, w)
		var err error
		select {
		case <-time.After(time.Until(end)):
		case err = <-result:
		}
		if err == nil || time.Since(w.requested) > maxRetryDelay {
			backoff = 0
		}
		if err == nil {
			continue
		}
		backoff = pace.nextBackoff(backoff, err)
		select {
		case <-ctx.Done():
		case <-s.retryWatch:
		case <-time.After(jitter(backoff)):
		}
	}
}

// startWatch runs one watch and its check in the background, and returns a channel that receives the watch's result.
func (s *Source) startWatch(ctx context.Context, w *stream) <-chan error {
	w.requested, w.position = time.Now(), s.State().Version
	result := make(chan error, 1)
	watchCtx, cancel := context.WithCancel(ctx)
	s.running.Go(func() {
		var checks sync.WaitGroup
		defer cancel()
		defer checks.Wait() // a late answer may confirm the store after the watch has ended
		err := s.watch(watchCtx, w, &checks)
		if err != nil {
			cancel()
			s.watchFailed(ctx, w, err)
		}
		result <- err
	})
	return result
}

// watch passes events to the store, and returns nil once the server has ended the watch as asked.
func (s *Source) watch(ctx context.Context, w *stream, checks *sync.WaitGroup) error {
	requestCtx, cancel := context.WithTimeout(ctx, w.duration+RequestTimeout)
	defer cancel()
	events, err := s.client.Watch(requestCtx, metav1.ListOptions{
		ResourceVersion: w.position, AllowWatchBookmarks: true, TimeoutSeconds: new(int64(w.duration / time.Second)),
	})
	if err != nil {
		return err
	}
	defer events.Stop()
	w.due = time.Now().Add(w.duration)
	checks.Go(func() { s.confirm(ctx, w) })
	for {
		var event watch.Event
		var open bool
		select {
		case <-requestCtx.Done():
		case event, open = <-events.ResultChan():
		}
		switch {
		case requestCtx.Err() != nil:
			return errSilent
		case open:
			if err := s.apply(ctx, w, event); err != nil {
				return err
			}
		case time.Since(w.requested) < w.duration-time.Second:
			return errInterrupted
		default:
			s.modify(func() {
				w.ended, s.watchLag = true, max(time.Since(w.due), 0)
				s.markWatchHealthy()
			})
			return nil
		}
	}
}

// markWatchHealthy must be called with mu held.
func (s *Source) markWatchHealthy() {
	s.watchErr = nil
	s.state.ListsWithoutWatch, s.expiredWatches = 0, 0
}

// watchFailed records the failure of a watch, and schedules a list if one is needed.
func (s *Source) watchFailed(ctx context.Context, w *stream, err error) {
	pace, stale := s.monitor.pace(), s.monitor.IsStale(s.State())
	s.modify(func() {
		switch {
		case ctx.Err() != nil:
		case cannotResume(err) && w.position != s.state.Version: // a list or another watch has closed the gap
		case cannotResume(err):
			s.expiredWatches++
			s.suspendWatch(pace, err)
		case apierrors.IsTooManyRequests(err) && !stale: // a list would only add to the server's load
			s.watchErr = err
		default:
			s.watchErr = err
			s.scheduleList(pace)
		}
	})
}

// cannotResume reports whether the server no longer has the changes since a watch's resource version.
func cannotResume(err error) bool {
	return apierrors.IsResourceExpired(err) || apierrors.IsGone(err) || apierrors.IsNotFound(err) ||
		apierrors.HasStatusCause(err, metav1.CauseTypeResourceVersionTooLarge)
}

// suspendWatch ends all watches until a list has succeeded. It must be called with mu held.
func (s *Source) suspendWatch(p pace, cause error) {
	s.stopWatching()
	s.stopWatching, s.watchErr = nil, cause
	s.scheduleList(p)
}

// apply passes one event to the store, unless a list or an overlapping watch has already delivered the change.
func (s *Source) apply(ctx context.Context, w *stream, event watch.Event) error {
	if event.Type == watch.Error {
		return apierrors.FromObject(event.Object)
	}
	metadata, err := meta.Accessor(event.Object)
	if err != nil {
		return fmt.Errorf("read a watch event: %w", err)
	}
	s.storeMu.Lock()
	defer s.storeMu.Unlock()
	stored := s.State().Version
	c := change{fingerprint: fingerprintOf(metadata), version: metadata.GetResourceVersion(), deleted: event.Type == watch.Deleted}
	isNew := w.position == stored || isNewerVersion(c.version, stored)
	if w.position != c.version {
		s.progress.Add(1)
	}
	w.position = c.version
	if !isNew || ctx.Err() != nil {
		return nil
	}
	if event.Type != watch.Bookmark {
		if err := s.storeChange(c, event.Object); err != nil {
			return fmt.Errorf("store %s: %w", metadata.GetName(), err)
		}
	}
	s.modify(func() {
		if event.Type != watch.Bookmark {
			c.applyTo(&s.digest)
		}
		s.state.Version, s.state.Digest = c.version, s.digest.String()
		s.markWatchHealthy()
		for waiting := range s.waiters {
			waiting.sums[s.digest.sumOf(waiting.scope)] = true
		}
	})
	return nil
}

// change is an event of one object.
type change struct {
	fingerprint
	version string
	deleted bool
	object  any // the result of Options.Transform
}

func (c change) applyTo(d *Digest) {
	if c.deleted {
		d.remove(c.fingerprint)
	} else {
		d.add(c.fingerprint)
	}
}

// storeChange must be called with storeMu held.
func (s *Source) storeChange(c change, full any) (err error) {
	if c.object, err = s.options.Transform(full); err != nil {
		return err
	}
	if s.duringList != nil {
		s.duringList[c.key] = c
	}
	s.recordDelivery(c.version)
	if c.deleted {
		return s.store.Delete(c.object)
	}
	return s.store.Update(c.object)
}

// isOlderVersion reports whether have precedes want. It is true if either is not a resource version.
func isOlderVersion(have, want string) bool {
	order, err := resourceversion.CompareResourceVersion(have, want)
	return err != nil || order < 0
}

// isNewerVersion reports whether have follows other. It is false if either is not a resource version.
func isNewerVersion(have, other string) bool {
	order, err := resourceversion.CompareResourceVersion(have, other)
	return err == nil && order > 0
}
