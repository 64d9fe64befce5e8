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
	maxOfSet = ruleset.LearnedSize - 1024
	// maxEvictBatch limits the entries evicted at once. Evicting in batches makes the search for them rare.
	maxTakenBack = 256
)

// makeSetCapacity reports whether e fits in its set. If the set is full, it evicts entries of the pod with the most,
// provided that it has at least two more than this pod. Established connections are not affected.
func (t *Tracker) share(known *podAnswers, e ruleset.ElementChange, now time.Time) bool {
	if _, again := known.all[e]; again || t.held[e.Set] < maxOfSet {
		return true
	}
	most := known
	for _, s := range t.answers {
		if s.earliest.Before(now) {
			s.prune(now)
		}
		if s.held[e.Set] > most.held[e.Set] {
			most = s
		}
	}
	if t.held[e.Set] < maxOfSet {
		return true
	}
	more := most.held[e.Set] - known.held[e.Set]
	if more < 2 {
		return false
	}
	t.takeBack(most, e.Set, min(more/2, maxTakenBack))
	return true
}

// evict removes a pod's n entries in set that expire soonest, from the cache and the kernel.
func (t *Tracker) takeBack(from *podAnswers, set string, n int) {
	var all []ruleset.ElementChange
	for e := range from.all {
		if e.Set == set {
			all = append(all, e)
		}
	}
	slices.SortFunc(all, func(a, b ruleset.ElementChange) int {
		return cmp.Or(from.all[a].until.Compare(from.all[b].until), cmp.Compare(a.Key.Low, b.Key.Low))
	})
	all = all[:min(n, len(all))]
	if err := t.sets.Forget(all); err != nil {
		t.log.Error("failed to remove a pod's DNS-learned IPs; they remain allowed until they expire", "set", set, "error", err)
	}
	for _, e := range all {
		from.drop(e)
	}
	from.refused += len(all)
}
