package apiwatch

import (
	"context"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/kithnet/kith/internal/kube/paging"
)

// listSchedule decides when a Source lists.
type listSchedule struct {
	due       time.Time // zero if no list is needed
	notBefore time.Time // the end of the backoff after the last attempt
	backoff   time.Duration
	// mayBeStale is set if a watch has failed since the running list began. That list may come from a replaced history.
	mayBeStale bool
	awaited    int // the number of CatchUp calls that wait for the store

	origin time.Time
	phase  float64 // random, from 0 to 1
}

// slotAfter returns this node's next turn to list. The cause of a list is usually the same on all nodes, so each node
// lists at its own phase of the spread.
func (l *listSchedule) slotAfter(t time.Time, spread time.Duration) time.Time {
	if spread == 0 {
		return t
	}
	elapsed := t.Sub(l.origin) + time.Duration(l.phase*float64(spread))
	return t.Add(spread - elapsed%spread)
}

// scheduleList makes sure that a list starts within the spread. It must be called with mu held.
func (s *Source) scheduleList(p pace) {
	spread := p.listSpread(s.digest.Len())
	if s.stopWatching == nil {
		spread = p.shortListSpread(s.digest.Len())
	} else {
		s.lists.mayBeStale = true
	}
	if s.lists.due.IsZero() || time.Until(s.lists.due) > spread {
		s.lists.due = s.lists.slotAfter(time.Now(), spread)
	}
}

// listTimer returns a channel that receives when the next list should start, or nil if none is needed.
func (s *Source) listTimer() <-chan time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.lists.due.IsZero():
		return nil
	case s.stopWatching == nil && s.lists.awaited > 0:
		return time.After(time.Until(s.lists.notBefore))
	}
	return time.After(time.Until(later(s.lists.due, s.lists.notBefore)))
}

// keepListing runs the scheduled lists until ctx is canceled.
func (s *Source) keepListing(ctx context.Context) {
	for changed := s.listsChanged.Subscribe(); ctx.Err() == nil; {
		select {
		case <-ctx.Done():
		case <-changed:
		case <-s.listTimer():
			s.list(ctx)
		}
	}
}

// snapshot is the result of a list.
type snapshot struct {
	version string
	digest  Digest
	objects []any
	keys    []uint64 // the fingerprint key of each object
}

// list replaces the content of the store with the server's current objects. The watch continues meanwhile.
func (s *Source) list(ctx context.Context) {
	s.storeMu.Lock()
	s.modify(func() { s.lists.due, s.lists.mayBeStale = time.Time{}, false })
	started, reached := time.Now(), s.State().Version
	s.duringList = map[uint64]change{}
	s.storeMu.Unlock()

	listed, err := s.fetch(ctx)
	if err == nil && (deliveryPoint{started, reached}).mustRepeat(ctx, listed.version) {
		listed, err = s.fetch(ctx)
	}

	s.storeMu.Lock()
	defer s.storeMu.Unlock()
	defer func() { s.duringList = nil }()
	wentBack := isNewerVersion(reached, listed.version)
	if err == nil && !wentBack {
		listed.advance(s.duringList, s.State().Version)
	}
	if err == nil {
		s.recordDelivery(listed.version)
		err = s.store.Replace(listed.objects, listed.version)
	}
	if err != nil && s.options.ListFailed != nil {
		s.options.ListFailed(err)
	}
	pace := s.monitor.pace()
	s.modify(func() {
		switch {
		case ctx.Err() != nil:
		case err != nil:
			s.listFailed(pace, started, err)
		default:
			if wentBack && s.stopWatching != nil {
				s.suspendWatch(pace, errAhead)
			}
			s.digest = listed.digest
			s.state.Version, s.state.Digest = listed.version, listed.digest.String()
			s.state.confirm(started)
			for w := range s.waiters {
				w.listStarted, w.listVersion = started, listed.version
				w.sums[s.digest.sumOf(w.scope)] = true
			}
			s.listSucceeded(ctx, pace)
		}
	})
}

func (s *Source) fetch(ctx context.Context) (listed snapshot, err error) {
	listed.version, err = paging.Each(ctx, s.client, metav1.ListOptions{Limit: paging.PageSize}, func(full runtime.Object) error {
		metadata, err := meta.Accessor(full)
		if err != nil {
			return err
		}
		f := fingerprintOf(metadata)
		listed.digest.add(f)
		s.storeMu.Lock()
		defer s.storeMu.Unlock()
		object, err := s.options.Transform(full)
		listed.objects, listed.keys = append(listed.objects, object), append(listed.keys, f.key)
		return err
	})
	return listed, err
}

// advance applies the changes that the watch has delivered up to version, as far as they are newer than the snapshot.
func (l *snapshot) advance(changes map[uint64]change, version string) {
	if !isNewerVersion(version, l.version) {
		return
	}
	current := l.objects[:0]
	for i, key := range l.keys {
		if c, changed := changes[key]; !changed || !isNewerVersion(c.version, l.version) {
			current = append(current, l.objects[i])
		}
	}
	for _, c := range changes {
		if !isNewerVersion(c.version, l.version) {
			continue
		}
		c.applyTo(&l.digest)
		if !c.deleted {
			current = append(current, c.object)
		}
	}
	*l = snapshot{version: version, digest: l.digest, objects: current}
}

// listSucceeded resumes a suspended watch. It must be called with mu held.
func (s *Source) listSucceeded(ctx context.Context, p pace) {
	s.listErr, s.versionErr = nil, nil
	s.state.ListsWithoutWatch++
	if s.state.ListsWithoutWatch == 1 || apierrors.IsNotFound(s.watchErr) {
		s.watchErr, s.lists.backoff = nil, 0
	}
	s.backOff(p, s.watchErr) // the next watch may fail at once, and ask for another list
	s.lists.due = time.Time{}
	if s.stopWatching == nil {
		ctx, s.stopWatching = context.WithCancel(ctx)
		s.running.Go(func() { s.keepWatching(ctx) })
		s.running.Go(func() { s.checkOnRequest(ctx) })
	}
	if s.lists.mayBeStale {
		s.scheduleList(p)
	}
}

// listFailed schedules the next attempt. It must be called with mu held.
func (s *Source) listFailed(p pace, started time.Time, err error) {
	s.listErr = err
	if apierrors.IsNotFound(err) && s.digest.Len() == 0 { // the server lacks the CRD, so the empty store is current
		s.state.confirm(started)
	}
	retry := time.Now()
	watchWorks := s.stopWatching != nil && s.watchErr == nil && !s.lists.mayBeStale
	if watchWorks { // the list is only a precaution, so it can wait longer
		s.lists.backoff = min(2*s.lists.backoff, p.period(State{}))
		retry = retry.Add(jitter(s.lists.backoff))
	} else {
		s.backOff(p, err)
	}
	s.lists.due = s.lists.slotAfter(retry, p.shortListSpread(s.digest.Len()))
}

func (s *Source) backOff(p pace, err error) {
	s.lists.backoff = p.nextBackoff(s.lists.backoff, err)
	s.lists.notBefore = time.Now().Add(jitter(s.lists.backoff))
}
