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
	// errUnconfirmed means that a watch ended on time, but did not confirm the store. That is not a failure, because a
	// server need not send bookmarks.
	errUnconfirmed = errors.New("the watch ended without reaching the API server's resource version")
)

// serverVersion is the answer to a request for the server's resource version.
type serverVersion struct {
	version string
	asked   time.Time
	err     error
}

// askVersion requests the server's current resource version. Since Kubernetes 1.31, the request also advances the
// server's watch cache to that version, so that the next bookmark has it.
func (s *Source) askVersion(ctx context.Context) serverVersion {
	reached, asked := s.State().Version, time.Now()
	list, err := s.client.List(ctx, metav1.ListOptions{Limit: 1})
	switch {
	case err != nil:
		return serverVersion{err: err}
	case isNewerVersion(reached, list.GetResourceVersion()):
		return serverVersion{err: errAhead}
	}
	return serverVersion{version: list.GetResourceVersion(), asked: asked}
}

// watch passes events to the store until the server ends the watch, which it is asked to do after duration. It returns
// nil if the watch ended on time and confirmed the store.
func (s *Source) watch(ctx context.Context, duration time.Duration) error {
	var asking sync.WaitGroup
	defer asking.Wait()
	end := time.Now().Add(duration)
	ctx, cancel := context.WithDeadline(ctx, end.Add(watchGracePeriod))
	defer cancel()
	events, err := s.client.Watch(ctx, metav1.ListOptions{
		ResourceVersion: s.State().Version, AllowWatchBookmarks: true, TimeoutSeconds: new(int64(duration / time.Second)),
	})
	if err != nil {
		return err
	}
	defer events.Stop()
	var target serverVersion
	result := errUnconfirmed
	ask, answer := time.After(time.Until(end)-confirmationLead), make(chan serverVersion, 1)
	for {
		select {
		case <-ctx.Done():
			return errSilent
		case <-ask:
			asking.Go(func() { answer <- s.askVersion(ctx) })
		case target = <-answer:
			err = target.err
		case event, open := <-events.ResultChan():
			switch {
			case open:
				err = s.apply(event)
			case time.Since(end) >= watchGracePeriod, time.Until(end) <= time.Second && target.asked.IsZero():
				return errSilent
			case time.Until(end) > time.Second:
				return errInterrupted
			default:
				s.modify(func(state *State) { state.watchWorks(); state.Checked = target.asked })
				return result
			}
		}
		if err != nil {
			return err
		}
		if result != nil && !isOlderVersion(s.State().Version, target.version) {
			result = nil
			s.modify(func(state *State) { state.confirm(target.asked) })
		}
	}
}

// apply passes one event to the store.
func (s *Source) apply(event watch.Event) error {
	if event.Type == watch.Error {
		return apierrors.FromObject(event.Object)
	}
	metadata, err := meta.Accessor(event.Object)
	if err != nil {
		return fmt.Errorf("read a watch event: %w", err)
	}
	if event.Type != watch.Bookmark {
		store, record := s.store.Update, s.digest.Put
		if event.Type == watch.Deleted {
			store, record = s.store.Delete, s.digest.Delete
		}
		object, err := s.options.Transform(event.Object)
		if err == nil {
			err = store(object)
		}
		if err != nil {
			return fmt.Errorf("store %s: %w", metadata.GetName(), err)
		}
		record(metadata)
	}
	s.modify(func(state *State) {
		state.Version, state.Digest = metadata.GetResourceVersion(), s.digest.String()
		state.watchWorks()
	})
	return nil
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
