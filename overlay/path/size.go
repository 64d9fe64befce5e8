package path

import (
	"slices"
	"time"
)

const (
	smallest = 576 // every path is assumed to carry this size
	step     = 16  // WireGuard pads packets to a multiple of this
	rungs    = 4   // the number of sizes probed at once
)

// mtuSearch finds the largest packet that a path carries. Each round of a search probes a few sizes between one that
// works and one that does not. Between searches, it periodically checks that the known MTU still works.
type sizer struct {
	config *Config
	limit  int
	mtu    int       // the last result; 0 if there is none yet
	check  time.Time // when to verify the known MTU, or to continue the search
	raise  time.Time // when to search for a higher MTU
	tries  int       // consecutive attempts without a response of the probed size
	heard  bool      // some probe, of any size, was answered since the first of those attempts

	hint  int       // the last hint that was handled
	pause time.Time // earliest time for the next unscheduled recheck

	searching bool
	suspected bool      // the search was triggered by a hint or an ICMP error
	floor     int       // in a recheck, a working size of at least this is adopted before the search finishes
	planned   time.Time // the value of nextCheck before the recheck started
	low, high int       // the largest size that worked, and the smallest that did not
	asked     []int
}

// handleHint immediately probes both the known MTU and a lower hinted one. The hint comes from unauthenticated ICMP
// errors, so it is never adopted without a probe.
func (s *sizer) suspect(now time.Time, hint int) {
	if hint == 0 || hint >= s.mtu {
		s.hint = hint
		return
	}
	if hint == s.hint || s.searching || s.tries > 0 || now.Before(s.pause) {
		return
	}
	s.hint = hint
	s.reopen(now, hint)
	if hint > smallest {
		s.asked = []int{hint, s.mtu}
	}
}

// recheckMTU immediately probes the known MTU and several lower sizes, unless a search is running or one ran too
// recently.
func (s *sizer) again(now time.Time) {
	if s.mtu == 0 || s.searching || s.tries > 0 || now.Before(s.pause) {
		return
	}
	s.reopen(now, smallest)
	s.asked = s.ladder()
}

// startRecheck starts an unscheduled search that first probes the known MTU. Further rechecks wait for one interval.
func (s *sizer) reopen(now time.Time, floor int) {
	planned := s.check
	s.search(smallest, s.mtu+1)
	s.pause = now.Add(s.config.Interval)
	s.suspected, s.floor, s.planned, s.check = true, floor, planned, now
	s.asked = []int{s.mtu}
}

// setLimit sets the largest size to probe. It restarts a running search, and starts one if the known MTU was at the old
// limit.
func (s *sizer) bound(now time.Time, limit int) {
	if limit == s.limit {
		return
	}
	full := s.mtu == s.limit
	s.limit = limit
	s.mtu = min(s.mtu, limit)
	if s.searching || full {
		s.doubt(now)
	}
}

// restartSearch abandons any running search and schedules an immediate check, because the known MTU may be too high or
// too low.
func (s *sizer) doubt(now time.Time) {
	s.searching, s.tries, s.raise = false, 0, now
	if s.mtu > 0 {
		s.check = now
	}
}

// onSmallResponse records that the path returns small probes.
func (s *sizer) hear() { s.heard = true }

// onResponse records that a probe of the given size was answered, even if late.
func (s *sizer) answer(now time.Time, size int) {
	s.heard = true
	if size > s.limit {
		return
	}
	if s.searching {
		s.low = max(s.low, size)
		s.asked = slices.DeleteFunc(s.asked, func(n int) bool { return n <= size })
		if len(s.asked) == 0 {
			s.check = now
		}
		return
	}
	s.mtu = max(s.mtu, size)
	if size == s.mtu {
		s.tries, s.check = 0, now.Add(s.config.Check)
	}
}

// dueSizes returns the probe sizes to send now.
func (s *sizer) due(now time.Time) []int {
	if s.limit == 0 || now.Before(s.check) {
		return nil
	}
	switch {
	case s.searching:
		s.round(now)
	case s.mtu == 0:
		s.search(smallest, s.limit+1)
	case s.tries == enough && !s.heard:
		s.rest(now)
		return nil
	case s.tries == enough:
		s.search(smallest, s.mtu+1)
	case s.tries == 0 && s.mtu < s.limit && !now.Before(s.raise):
		s.search(s.mtu, s.limit+1)
	}
	if !s.searching && s.check.After(now) {
		return nil
	}
	return s.ask(now)
}

// nextAttempt returns the search's unanswered sizes or, outside a search, the known MTU, and starts the timeout.
func (s *sizer) ask(now time.Time) []int {
	if s.tries == 0 {
		s.heard = false
	}
	s.tries++
	s.check = now.Add(s.config.Timeout)
	if s.searching {
		return slices.Clone(s.asked)
	}
	return []int{s.mtu}
}

func (s *sizer) search(low, high int) {
	s.searching, s.suspected, s.tries = true, false, 0
	s.low, s.high = low, high
	s.asked = s.ladder()
}

// advanceSearch keeps retrying the unanswered sizes until they have failed, and then narrows the range or finishes the
// search.
func (s *sizer) round(now time.Time) {
	switch {
	case len(s.asked) > 0 && s.tries < enough:
		return
	case len(s.asked) > 0 && !s.heard:
		s.searching = false
		s.rest(now)
		return
	case len(s.asked) > 0:
		s.high = s.asked[0]
		if s.suspected && s.low > smallest && s.low >= s.floor {
			// Use the working size right away, while the search continues for a larger one.
			s.mtu, s.raise = min(s.mtu, s.low), now.Add(s.config.Raise)
		}
	}
	s.tries, s.asked = 0, s.ladder()
	if len(s.asked) == 0 {
		s.end(now)
	}
}

// finishSearch adopts the result of a search. A recheck that changed nothing restores the previous schedule, so that
// hints cannot postpone regular checks.
func (s *sizer) end(now time.Time) {
	before := s.mtu
	s.searching, s.mtu = false, min(s.low, s.limit)
	s.rest(now)
	if s.suspected && s.mtu == before {
		s.check = s.planned
		return
	}
	s.raise = now.Add(s.config.Raise)
}

// scheduleCheck resets the attempts and schedules the next periodic check.
func (s *sizer) rest(now time.Time) {
	s.tries, s.check = 0, now.Add(s.config.Check)
}

// candidateSizes returns evenly spaced sizes between low and high, always including the largest possible one.
func (s *sizer) ladder() []int {
	top := s.high - 1
	if top != s.limit {
		top -= top % step
	}
	var out []int
	for i := 1; i <= rungs; i++ {
		size := s.low + (top-s.low)*i/rungs
		if i < rungs {
			size -= size % step
		}
		if size > s.low && !slices.Contains(out, size) {
			out = append(out, size)
		}
	}
	return out
}
