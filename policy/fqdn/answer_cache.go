package fqdn

import (
	"log/slog"
	"net/netip"
	"time"

	"github.com/kithnet/kith/policy/ruleset"
)

const (
	// maxEntriesPerPod limits the learned IPs of one pod, so that a pod that resolves names endlessly cannot fill the
	// sets.
	maxAnswers = 4096
	// limitLogInterval is the minimum time between warnings that a pod exceeds its limit.
	complainEvery = time.Minute
	// minRestoreLifetime is the remaining lifetime at or below which an element is not restored. The kernel rounds
	// timeouts, and a zero timeout never expires.
	hardly = time.Second
)

// cacheEntry is the state of one learned set element: an IP that a pod resolved for a domain.
type answer struct {
	until time.Time
	sure  bool // the kernel has the element with this expiry time
}

// podCache holds the set elements learned from the DNS responses to one pod.
type podAnswers struct {
	all      map[ruleset.ElementChange]answer
	held     map[string]int // number of this pod's entries, by set name
	shared   map[string]int // number of entries of all pods, by set name; shared between caches
	earliest time.Time      // no entry expires before this time
	refused  int            // IPs rejected or evicted because of a limit since the last warning
	logged   time.Time
	names    askedFor
}

// newPodCache returns an empty cache that adds its entries to the shared per-set counts.
func newPodAnswers(now time.Time, shared map[string]int) *podAnswers {
	return &podAnswers{all: map[ruleset.ElementChange]answer{}, held: map[string]int{}, shared: shared, earliest: now.Add(longestBelief + grace), names: askedFor{}}
}

// add stores e for the given lifetime, and never shortens an existing entry. It returns the timeout to write to the
// kernel, or false if the kernel already has e for at least that long. The caller must check the limits first.
func (s *podAnswers) note(e ruleset.ElementChange, now time.Time, lifetime time.Duration) (time.Duration, bool) {
	until, known := now.Add(lifetime), s.all[e]
	if !until.After(known.until) {
		if known.sure {
			return 0, false
		}
		until = known.until
	}
	if known == (answer{}) {
		s.held[e.Set]++
		s.shared[e.Set]++
	}
	s.all[e] = answer{until: until}
	s.expect(until)
	return until.Sub(now), true
}

// markWritten records that e has been written to the kernel.
func (s *podAnswers) written(e ruleset.ElementChange) {
	s.all[e] = answer{s.all[e].until, true}
}

// entriesToRestore marks the entries of lost sets as missing from the kernel. It returns the remaining lifetimes of
// those whose set the pod's rules still use.
func (s *podAnswers) again(now time.Time, lost func(set string) bool, named map[string]bool) map[ruleset.ElementChange]time.Duration {
	out := map[ruleset.ElementChange]time.Duration{}
	for e, known := range s.all {
		if !lost(e.Set) {
			continue
		}
		s.all[e] = answer{until: known.until}
		if rest := known.until.Sub(now); rest > hardly && named[e.Set] {
			out[e] = rest
		}
	}
	return out
}

func (s *podAnswers) expect(until time.Time) {
	if until.Before(s.earliest) {
		s.earliest = until
	}
}

// hasCapacity reports whether e fits within maxEntriesPerPod. If the cache is full, it removes expired entries, but
// scans for them only if one may have expired.
func (s *podAnswers) room(e ruleset.ElementChange, now time.Time) bool {
	if _, again := s.all[e]; again || len(s.all) < maxAnswers {
		return true
	}
	if s.earliest.Before(now) {
		s.prune(now)
	}
	return len(s.all) < maxAnswers
}

// remove deletes an entry and decrements the per-set counts.
func (s *podAnswers) drop(e ruleset.ElementChange) {
	delete(s.all, e)
	for _, count := range []map[string]int{s.held, s.shared} {
		if count[e.Set]--; count[e.Set] == 0 {
			delete(count, e.Set)
		}
	}
}

func (s *podAnswers) prune(now time.Time) {
	s.earliest = now.Add(longestBelief + grace)
	for e, known := range s.all {
		if known.until.Before(now) {
			s.drop(e)
			continue
		}
		s.expect(known.until)
	}
}

// logRejected warns about rejected IPs, at most once per limitLogInterval.
func (s *podAnswers) complain(log *slog.Logger, pod netip.Addr, now time.Time) {
	if s.refused == 0 || now.Sub(s.logged) < complainEvery {
		return
	}
	log.Warn("pod exceeds the limit of IPs learned from DNS; further IPs are not allowed", "pod", pod, "addresses", s.refused)
	s.refused, s.logged = 0, now
}
