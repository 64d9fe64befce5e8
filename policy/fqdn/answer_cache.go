package fqdn

import (
	"log/slog"
	"net/netip"
	"time"

	"github.com/kithnet/kith/policy/ruleset"
)

const (
	// maxEntriesPerPod limits the number of IPs learned from DNS for one pod, so that a pod that resolves names
	// endlessly cannot use up the limit of its namespace.
	maxEntriesPerPod = 4096
	// limitLogInterval is the minimum time between warnings that a pod exceeds its limit.
	limitLogInterval = time.Minute
	// minRestoreLifetime is the remaining lifetime that an element must exceed to be restored to the kernel. The kernel
	// could round a shorter timeout down to zero, which means that the element never expires.
	minRestoreLifetime = time.Second
)

// cacheEntry is the state of one learned set element: an IP that a pod resolved for a domain.
type cacheEntry struct {
	expiresAt time.Time
	inKernel  bool // the kernel has the element with this expiry time
}

// podCache holds the set elements learned from the DNS responses to one pod.
type podCache struct {
	entries    map[ruleset.ElementChange]cacheEntry
	counts     entryCounts
	namespace  *namespaceCache
	nodeCounts *entryCounts // shared between all caches
	nextExpiry time.Time    // no entry expires before this time
	// number of IPs that were rejected or evicted because of a limit since the last warning
	rejectedCount int
	lastWarningAt time.Time
	recentAnswers recentAnswers
	restoredAt    time.Time // when the previous agent's answers were added; zero if there were none
}

// newPodCache returns an empty cache, which keeps the counts of its namespace and of the node up to date.
func newPodCache(now time.Time, namespace *namespaceCache, nodeCounts *entryCounts) *podCache {
	return &podCache{
		entries: map[ruleset.ElementChange]cacheEntry{}, namespace: namespace, nodeCounts: nodeCounts, nextExpiry: now.Add(maxTTL + ttlGrace),
		recentAnswers: recentAnswers{},
	}
}

// count adds n to the number of entries in set for the pod, its namespace and the node.
func (c *podCache) count(set string, n int) {
	for _, counts := range []*entryCounts{&c.counts, &c.namespace.counts, c.nodeCounts} {
		counts.add(set, n)
	}
}

// hasEntriesIn reports whether the pod has an entry in a set for which match returns true.
func (c *podCache) hasEntriesIn(match func(set string) bool) bool {
	for set := range c.counts.bySet {
		if match(set) {
			return true
		}
	}
	return false
}

// add stores e for the given lifetime, and never shortens an existing entry. It returns the timeout to write to the
// kernel, or false if the kernel already has e for at least that long. The caller must check the limits first.
func (c *podCache) add(e ruleset.ElementChange, now time.Time, lifetime time.Duration) (time.Duration, bool) {
	until, known := now.Add(lifetime), c.entries[e]
	if !until.After(known.expiresAt) {
		if known.inKernel {
			return 0, false
		}
		until = known.expiresAt
	}
	if known == (cacheEntry{}) {
		c.count(e.Set, 1)
	}
	c.entries[e] = cacheEntry{expiresAt: until}
	c.updateNextExpiry(until)
	return until.Sub(now), true
}

// markWritten records that e has been written to the kernel.
func (c *podCache) markWritten(e ruleset.ElementChange) {
	c.entries[e] = cacheEntry{c.entries[e].expiresAt, true}
}

// entriesToRestore handles nftables sets whose contents were lost, as reported by the function lost. It marks the
// entries of those sets as missing from the kernel. It returns the remaining lifetimes of the entries that should be
// written again: those in setsInUse, the sets that the pod's rules still use.
func (c *podCache) entriesToRestore(now time.Time, lost func(set string) bool, setsInUse map[string]bool) map[ruleset.ElementChange]time.Duration {
	out := map[ruleset.ElementChange]time.Duration{}
	for e, known := range c.entries {
		if !lost(e.Set) {
			continue
		}
		c.entries[e] = cacheEntry{expiresAt: known.expiresAt}
		if rest := known.expiresAt.Sub(now); rest > minRestoreLifetime && setsInUse[e.Set] {
			out[e] = rest
		}
	}
	return out
}

func (c *podCache) updateNextExpiry(until time.Time) {
	if until.Before(c.nextExpiry) {
		c.nextExpiry = until
	}
}

// hasCapacity reports whether another entry fits within maxEntriesPerPod. If the cache is full and nextExpiry has
// passed, it first removes the expired entries.
func (c *podCache) hasCapacity(now time.Time) bool {
	if len(c.entries) < maxEntriesPerPod {
		return true
	}
	if c.nextExpiry.Before(now) {
		c.removeExpired(now)
	}
	return len(c.entries) < maxEntriesPerPod
}

// remove deletes an entry and decrements the per-set counts.
func (c *podCache) remove(e ruleset.ElementChange) {
	delete(c.entries, e)
	c.count(e.Set, -1)
}

func (c *podCache) removeExpired(now time.Time) {
	c.nextExpiry = now.Add(maxTTL + ttlGrace)
	for e, known := range c.entries {
		if known.expiresAt.Before(now) {
			c.remove(e)
			continue
		}
		c.updateNextExpiry(known.expiresAt)
	}
}

// logRejected warns about rejected IPs, at most once per limitLogInterval.
func (c *podCache) logRejected(log *slog.Logger, pod netip.Addr, now time.Time) {
	if c.rejectedCount == 0 || now.Sub(c.lastWarningAt) < limitLogInterval {
		return
	}
	log.Warn("pod exceeds the limit of IPs learned from DNS; further IPs are not allowed", "pod", pod, "addresses", c.rejectedCount)
	c.rejectedCount, c.lastWarningAt = 0, now
}
