package fqdn

import (
	"cmp"
	"slices"
	"time"

	"github.com/kithnet/kith/policy/ruleset"
)

const (
	// maxEntriesPerSet limits the entries of all pods in one set. It is below the set's size in the kernel, because
	// expired elements take up space until they are garbage collected.
	maxEntriesPerSet = ruleset.LearnedSize - 1024
	// maxEvictBatch limits the entries evicted at once. Evicting in batches makes the search for them rare.
	maxEvictBatch = 256
)

// makeSetCapacity reports whether e fits in its set. If the set is full, it evicts entries of the pod with the most,
// provided that it has at least two more than this pod. Established connections are not affected.
func (t *Tracker) makeSetCapacity(cache *podCache, e ruleset.ElementChange, now time.Time) bool {
	if _, exists := cache.entries[e]; exists || t.totalBySet[e.Set] < maxEntriesPerSet {
		return true
	}
	largest := cache
	for _, s := range t.podCaches {
		if s.nextExpiry.Before(now) {
			s.removeExpired(now)
		}
		if s.countBySet[e.Set] > largest.countBySet[e.Set] {
			largest = s
		}
	}
	if t.totalBySet[e.Set] < maxEntriesPerSet {
		return true
	}
	more := largest.countBySet[e.Set] - cache.countBySet[e.Set]
	if more < 2 {
		return false
	}
	t.evict(largest, e.Set, min(more/2, maxEvictBatch))
	return true
}

// evict removes a pod's n entries in set that expire soonest, from the cache and the kernel.
func (t *Tracker) evict(from *podCache, set string, n int) {
	var all []ruleset.ElementChange
	for e := range from.entries {
		if e.Set == set {
			all = append(all, e)
		}
	}
	slices.SortFunc(all, func(a, b ruleset.ElementChange) int {
		return cmp.Or(from.entries[a].expiresAt.Compare(from.entries[b].expiresAt), cmp.Compare(a.Key.Low, b.Key.Low))
	})
	all = all[:min(n, len(all))]
	if err := t.sets.Forget(all); err != nil {
		t.log.Error("failed to remove a pod's DNS-learned IPs; they remain allowed until they expire", "set", set, "error", err)
	}
	for _, e := range all {
		from.remove(e)
	}
	from.rejected += len(all)
}
