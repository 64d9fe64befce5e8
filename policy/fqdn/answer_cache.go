package fqdn

import (
	"log/slog"
	"net/netip"
	"time"

	"github.com/kithnet/kith/policy/ruleset"
)

const (
	// maxAnswers is how many answers of one pod count at a time: a pod that asks for names without end fills no more.
	maxAnswers = 4096
	// complainEvery spaces what the log says of a pod that gets more.
	complainEvery = time.Minute
	// hardly is what is not worth writing again: no time at all would be for ever, and the kernel rounds.
	hardly = time.Second
)

// answer is one address that a pod has for a name.
type answer struct {
	until time.Time
	sure  bool // the kernel has it so long
}

// podAnswers are the answers that one pod was given.
type podAnswers struct {
	all      map[ruleset.ElementChange]answer
	held     map[string]int // of them, by set
	shared   map[string]int // the same of all pods together
	earliest time.Time      // nothing is over before
	refused  int            // for want of room, since it was logged
	logged   time.Time
	names    askedFor
}

// newPodAnswers counts in shared what it holds of each set.
func newPodAnswers(now time.Time, shared map[string]int) *podAnswers {
	return &podAnswers{all: map[ruleset.ElementChange]answer{}, held: map[string]int{}, shared: shared, earliest: now.Add(longestBelief + grace), names: askedFor{}}
}

// note takes in an answer, for which there is room, and returns for how long the kernel must have it: false, if it has it
// for as long or longer. An answer takes nothing from another.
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

// written notes that the kernel has an answer.
func (s *podAnswers) written(e ruleset.ElementChange) {
	s.all[e] = answer{s.all[e].until, true}
}

// again returns for how long the kernel must have again what sets have lost, as far as the pod's rules still name it.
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

// room reports whether there is room for this answer, too, after what is over was forgotten. It looks for that only when
// something may be over: with one time, once.
func (s *podAnswers) room(e ruleset.ElementChange, now time.Time) bool {
	if _, again := s.all[e]; again || len(s.all) < maxAnswers {
		return true
	}
	if s.earliest.Before(now) {
		s.prune(now)
	}
	return len(s.all) < maxAnswers
}

// drop forgets an answer.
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

// complain logs what was refused.
func (s *podAnswers) complain(log *slog.Logger, pod netip.Addr, now time.Time) {
	if s.refused == 0 || now.Sub(s.logged) < complainEvery {
		return
	}
	log.Warn("pod exceeds the limit of IPs learned from DNS; further IPs are not allowed", "pod", pod, "addresses", s.refused)
	s.refused, s.logged = 0, now
}
