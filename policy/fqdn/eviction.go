package fqdn

import (
	"cmp"
	"slices"
	"time"

	"github.com/kithnet/kith/policy/ruleset"
)

const (
	// maxEntriesPerNamespace limits the entries of all pods of one namespace. It keeps a namespace from filling a set
	// that it shares with others, and bounds the time for which restoring or removing its entries delays them.
	maxEntriesPerNamespace = 4 * maxEntriesPerPod
	// maxEntriesPerSet limits the number of entries that all pods together have in one nftables set. Only the sets of
	// ClusterNetworkPolicies, which namespaces share, can reach it.
	maxEntriesPerSet = ruleset.DynamicSetSize - 1024
	// maxEvictBatch limits the number of entries evicted at once. Choosing entries requires scanning and sorting a
	// pod's cache, so they are evicted in batches to spread that cost.
	maxEvictBatch = 256
)

// entryCounts counts the entries of a pod, a namespace or the node.
type entryCounts struct {
	total int
	bySet map[string]int
}

// allSets takes the place of a set's name to select the entries of every set.
const allSets = ""

func (c *entryCounts) in(set string) int {
	if set == allSets {
		return c.total
	}
	return c.bySet[set]
}

func (c *entryCounts) add(set string, n int) {
	if c.bySet == nil {
		c.bySet = map[string]int{}
	}
	c.total += n
	if c.bySet[set] += n; c.bySet[set] == 0 {
		delete(c.bySet, set)
	}
}

// namespaceCache groups the caches of one namespace's pods.
type namespaceCache struct {
	name   string
	pods   []*podCache
	counts entryCounts
}

func (n *namespaceCache) removeExpired(now time.Time) {
	for _, pod := range n.pods {
		if pod.nextExpiry.Before(now) {
			pod.removeExpired(now)
		}
	}
}

// largestPod returns the pod with the most entries in set.
func (n *namespaceCache) largestPod(set string) *podCache {
	return slices.MaxFunc(n.pods, func(a, b *podCache) int { return cmp.Compare(a.counts.in(set), b.counts.in(set)) })
}

// makeRoom reports whether a pod may add e within the limits of the pod, its namespace and the set. It evicts entries
// of larger users if necessary. Eviction does not affect established connections.
func (t *Tracker) makeRoom(cache *podCache, e ruleset.ElementChange, now time.Time) bool {
	if _, exists := cache.entries[e]; exists {
		return true
	}
	return cache.hasCapacity(now) && t.makeRoomInNamespace(cache, now) && t.makeRoomInSet(cache, e.Set, now)
}

func (t *Tracker) makeRoomInNamespace(cache *podCache, now time.Time) bool {
	if cache.namespace.counts.total >= maxEntriesPerNamespace {
		cache.namespace.removeExpired(now)
	}
	return cache.namespace.counts.total < maxEntriesPerNamespace || t.evictFromLargerPod(cache, allSets)
}

// makeRoomInSet makes room in a full set at the expense of the namespace with the most entries in it, so that a
// namespace gains nothing from having more pods.
func (t *Tracker) makeRoomInSet(cache *podCache, set string, now time.Time) bool {
	if t.counts.in(set) < maxEntriesPerSet {
		return true
	}
	largest := cache.namespace
	for _, n := range t.namespaceCaches {
		n.removeExpired(now)
	}
	for _, n := range t.namespaceCaches {
		if n.counts.in(set) > largest.counts.in(set) {
			largest = n
		}
	}
	return t.counts.in(set) < maxEntriesPerSet ||
		t.evictHalfOf(largest.counts.in(set)-cache.namespace.counts.in(set), largest.largestPod(set), set) || t.evictFromLargerPod(cache, set)
}

// evictFromLargerPod evicts entries in set from the pod of the same namespace that has the most. It returns false if no
// pod has at least two more than the pod that owns cache.
func (t *Tracker) evictFromLargerPod(cache *podCache, set string) bool {
	largest := cache.namespace.largestPod(set)
	return t.evictHalfOf(largest.counts.in(set)-cache.counts.in(set), largest, set)
}

// evictHalfOf removes up to half of surplus of a pod's entries in set from the cache and the kernel, choosing those
// that expire soonest. It reports whether it removed any.
func (t *Tracker) evictHalfOf(surplus int, from *podCache, set string) bool {
	if surplus < 2 {
		return false
	}
	var all []ruleset.ElementChange
	for e := range from.entries {
		if set == allSets || e.Set == set {
			all = append(all, e)
		}
	}
	slices.SortFunc(all, func(a, b ruleset.ElementChange) int {
		return cmp.Or(from.entries[a].expiresAt.Compare(from.entries[b].expiresAt), cmp.Compare(a.Key.Low, b.Key.Low))
	})
	all = all[:min(surplus/2, maxEvictBatch, len(all))]
	t.removeFromKernel(all)
	for _, e := range all {
		from.remove(e)
	}
	from.rejectedCount += len(all)
	return true
}

func (t *Tracker) removeFromKernel(elements []ruleset.ElementChange) {
	if err := t.sets.Delete(elements); err != nil {
		t.log.Error("failed to remove DNS-learned IPs; they remain allowed until they expire", "error", err)
	}
}
