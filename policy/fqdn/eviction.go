package fqdn

import (
	"cmp"
	"slices"
	"time"

	"github.com/kithnet/kith/policy/ruleset"
)

const (
	// maxEntriesPerSet limits the number of entries that all pods together have in one nftables set. It is below the
	// set's size in the kernel, because expired elements take up space until the kernel garbage-collects them.
	maxEntriesPerSet = ruleset.LearnedSize - 1024
	// maxEvictBatch limits the number of entries evicted at once. Choosing entries requires scanning and sorting a
	// pod's cache, so they are evicted in batches to spread that cost.
	maxEvictBatch = 256
)

// makeRoomInSet reports whether e can be added to its nftables set. If the set is full, it makes room by evicting
// entries of the pod that has the most entries in the set, provided that pod has at least two more than the pod that
// owns cache. Eviction does not affect established connections.
func (t *Tracker) makeRoomInSet(cache *podCache, e ruleset.ElementChange, now time.Time) bool {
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

// evict removes n of a pod's entries in the given set from the cache and the kernel, choosing the entries that expire
// soonest.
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
	from.rejectedCount += len(all)
}
