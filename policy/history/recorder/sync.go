package recorder

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"github.com/kithnet/kith/internal/kube/apiwatch"
	"github.com/kithnet/kith/policy/history"
)

const (
	// maxBackdating limits how long before its creation an object claims to start. The object may replace a deleted
	// one, whose older entries are lost.
	maxBackdating = 2 * time.Minute
)

// schedule is when a namespace's object is next accessed, and how the previous attempts failed.
type schedule struct {
	due                 time.Time
	conflicts, failures int
	err                 error // the last failure other than a conflict
}

// SyncDue merges the local entries and gaps of each namespace that is due into its object.
func (r *Recorder) SyncDue(ctx context.Context) {
	for _, name := range r.pendingNamespaces(r.Now()) {
		if ctx.Err() == nil && !r.isPaused() {
			r.sync(ctx, name)
		}
	}
}

func (r *Recorder) isPaused() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.Now().Before(r.pausedUntil)
}

// pendingNamespaces returns the namespaces whose sync is due by the given time, the most overdue first.
func (r *Recorder) pendingNamespaces(by time.Time) (names []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for name, n := range r.namespaces {
		if !n.pendingSince.IsZero() && !n.due.After(by) && r.placements.active[name] {
			names = append(names, name)
		}
	}
	slices.SortFunc(names, func(a, b string) int { return r.namespaces[a].due.Compare(r.namespaces[b].due) })
	return names
}

// syncJob is a copy of a namespace's state, for use without the lock.
type syncJob struct {
	since   time.Time
	entries map[string]localEntry
	labels  map[string]history.Namespace
	gaps    []history.Gap
	// storedLastSeen is the result: for each key of entries, the LastSeen of the entry that represents it in the
	// object.
	storedLastSeen map[string]time.Time
}

func (r *Recorder) sync(ctx context.Context, name string) {
	r.mu.Lock()
	n := r.namespaces[name]
	if n == nil || n.pendingSince.IsZero() {
		r.mu.Unlock()
		return
	}
	job := syncJob{since: history.Later(n.since, r.started), entries: map[string]localEntry{}, labels: maps.Clone(n.labels), gaps: n.gaps}
	for key, e := range n.entries {
		job.entries[key] = *e
	}
	n.syncingSince, n.pendingSince = n.pendingSince, time.Time{}
	r.mu.Unlock()

	objectID, err := r.update(ctx, name, func(stored TrafficHistory) (history.History, bool) {
		return job.mergeInto(stored.History, r.Now(), r.isDeleted)
	})

	r.mu.Lock()
	defer r.mu.Unlock()
	if err != nil {
		n.pendingSince, n.syncingSince = history.Earlier(n.pendingSince, n.syncingSince), time.Time{}
		r.retryLater(ctx, name, &n.schedule, err)
		return
	}
	for key := range job.entries {
		if e := n.entries[key]; e != nil {
			e.storedLastSeen = job.storedLastSeen[key]
		}
	}
	// A stored gap stays in memory for as long as an idle entry does, so that both can be written again if the object
	// is deleted.
	now := r.Now()
	n.gaps = slices.DeleteFunc(slices.Clone(n.gaps), func(g history.Gap) bool {
		return slices.Contains(job.gaps, g) && now.Sub(g.Until) > history.RefreshInterval
	})
	n.syncingSince, n.lastSync, n.objectID, n.schedule = time.Time{}, now, objectID, schedule{due: now.Add(minSyncInterval)}
}

// update reads a namespace's object, and writes the result of change if that reports a change. It returns a number
// that identifies the object until it is deleted or replaced.
func (r *Recorder) update(ctx context.Context, namespace string, change func(TrafficHistory) (history.History, bool)) (uint32, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*apiwatch.RequestTimeout) // a read and a write
	defer cancel()
	o, err := r.Store.Get(ctx, namespace)
	wasRead, changed := err == nil, false
	if wasRead {
		o.History, changed = change(o)
	}
	if changed {
		o.UID, err = r.Store.Put(ctx, namespace, o)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if wasRead {
		r.counters.Reads++
	}
	if err == nil {
		r.pauseBackoff.Reset()
	}
	if err == nil && changed {
		r.counters.Writes++
	}
	return objectIDOf(o), err
}

func objectIDOf(o TrafficHistory) uint32 {
	return hash32(o.UID+strconv.FormatInt(o.Since.Unix(), 10)) | 1
}

// retryLater schedules the next attempt after a failed update.
func (r *Recorder) retryLater(ctx context.Context, namespace string, s *schedule, err error) {
	now := r.Now()
	switch {
	case ctx.Err() != nil:
		return
	case errors.Is(err, ErrConflict):
		s.conflicts++
		r.counters.Conflicts++
		s.due = now.Add(rand.N(time.Second << min(s.conflicts, 5)))
		return
	case errors.Is(err, ErrNamespaceRefuses), errors.Is(err, history.ErrNewerFormat):
		s.due = now.Add(10 * time.Second << min(s.failures, 6))
	default:
		s.due = now.Add(10 * time.Second << min(s.failures, 2))
		r.pausedUntil, r.coordinator.graceUntil = now.Add(r.pauseBackoff.Next()), now.Add(maxLag)
	}
	if s.failures == 1 {
		r.Log.Warn("failed to write the traffic history; retrying", "namespace", namespace, "error", err)
	}
	s.failures, s.err = s.failures+1, err
	r.counters.Errors++
}

// mergeInto returns stored with the job's entries and gaps, and reports whether the result is worth writing.
func (j *syncJob) mergeInto(stored history.History, now time.Time, isDeleted func(namespace string) bool) (history.History, bool) {
	isNew := stored.Since.IsZero()
	if isNew {
		stored = newHistory(j.since, now)
	}
	before := indexEntries(stored.Entries)
	update, storedKeys := j.asUpdate(stored, before)
	after, changed := before, false
	// The first addsTo is an optimization: it skips the merge if nothing is new. The second one prevents a write if all
	// that is new has expired or did not fit.
	if isNew || addsTo(stored, before, update) {
		if merged := history.Merge(stored, update, now, isDeleted); isNew || addsTo(stored, before, merged) {
			stored, after, changed = merged, indexEntries(merged.Entries), true
		}
	}
	j.storedLastSeen = map[string]time.Time{}
	for key, e := range j.entries {
		j.storedLastSeen[key] = e.LastSeen // if the entry did not fit, a gap represents it
		if current, isStored := after[storedKeys[key]]; isStored {
			j.storedLastSeen[key] = current.LastSeen
		}
	}
	return stored, changed
}

// addsTo reports whether update has anything that justifies a write of stored, whose entries are in byKey.
func addsTo(stored history.History, byKey map[string]history.Entry, update history.History) bool {
	for name, n := range update.Namespaces {
		if old, isStored := stored.Namespaces[name]; !isStored || !maps.Equal(n.Labels, old.Labels) {
			return true
		}
	}
	return slices.ContainsFunc(update.Gaps, func(g history.Gap) bool {
		return !slices.ContainsFunc(stored.Gaps, func(s history.Gap) bool { return s.Contains(g) })
	}) || slices.ContainsFunc(update.Entries, func(e history.Entry) bool {
		old, isStored := byKey[e.Key()]
		return !isStored || !sameDetails(old, old.Merge(e)) || e.LastSeen.Sub(old.LastSeen) > history.RefreshInterval
	})
}

// asUpdate returns the job's content, generalized to suit the stored history. It also returns the key that each local
// entry has in the result.
func (j *syncJob) asUpdate(stored history.History, byKey map[string]history.Entry) (history.History, map[string]string) {
	update := history.History{Namespaces: j.labels}
	for _, g := range j.gaps {
		if g.Until.After(stored.Since) {
			update.Gaps = append(update.Gaps, g)
		}
	}
	var g *generalizer
	storedKeys := map[string]string{}
	for _, localKey := range slices.Sorted(maps.Keys(j.entries)) {
		local := j.entries[localKey]
		e, representable := local.Entry, true
		if _, isStored := byKey[e.Key()]; !isStored {
			if g == nil {
				g = newGeneralizer()
				for _, s := range stored.Entries {
					g.add(s)
				}
			}
			if e, representable = g.generalize(e); !representable {
				update.Gaps = append(update.Gaps, history.OverflowGap(e))
				continue
			}
			g.add(e)
		}
		storedKeys[localKey] = e.Key()
		// Another node or an earlier process has stored the entry, so this is a further connection.
		if old, isStored := byKey[storedKeys[localKey]]; isStored && local.origin == fromEvent && local.storedLastSeen.IsZero() {
			e.Repeated = e.Repeated || !old.FirstSeen.Equal(e.FirstSeen)
		}
		update.Entries = append(update.Entries, e)
	}
	return update, storedKeys
}

// newHistory returns an empty history for a namespace that has been observed since the given time.
func newHistory(since, now time.Time) history.History {
	return history.History{Since: history.Later(since, now.Add(-maxBackdating)).Truncate(time.Second), NextCheck: now.Add(minCheckInterval + maxLag)}
}

func indexEntries(entries []history.Entry) map[string]history.Entry {
	byKey := make(map[string]history.Entry, len(entries))
	for _, e := range entries {
		byKey[e.Key()] = e
	}
	return byKey
}
