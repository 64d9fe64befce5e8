package path

import (
	"slices"
	"time"
)

const (
	minMTU        = 576 // every path is assumed to carry this size
	sizeStep      = 16  // WireGuard pads packets to a multiple of this
	sizesPerRound = 4   // the number of sizes probed at once
)

// mtuSearch finds the largest packet that a path carries. Each round of a search probes a few sizes between one that
// works and one that does not. Between searches, it periodically checks that the known MTU still works.
type mtuSearch struct {
	config      *Config
	limit       int
	mtu         int       // the last result; 0 if there is none yet
	nextCheck   time.Time // when to verify the known MTU, or to continue the search
	nextRaise   time.Time // when to search for a higher MTU
	attempts    int       // consecutive attempts without a response of the probed size
	gotResponse bool      // some probe, of any size, was answered since the first of those attempts

	lastHint         int       // the last hint that was handled
	recheckAllowedAt time.Time // earliest time for the next unscheduled recheck

	searching       bool
	isRecheck       bool      // the search was triggered by a hint or an ICMP error
	earlyAcceptSize int       // in a recheck, a working size of at least this is adopted before the search finishes
	savedNextCheck  time.Time // the value of nextCheck before the recheck started
	low, high       int       // the largest size that worked, and the smallest that did not
	pendingSizes    []int
}

// handleHint immediately probes both the known MTU and a lower hinted one. The hint comes from unauthenticated ICMP
// errors, so it is never adopted without a probe.
func (s *mtuSearch) handleHint(now time.Time, hint int) {
	if hint == 0 || hint >= s.mtu {
		s.lastHint = hint
		return
	}
	if hint == s.lastHint || s.searching || s.attempts > 0 || now.Before(s.recheckAllowedAt) {
		return
	}
	s.lastHint = hint
	s.startRecheck(now, hint)
	if hint > minMTU {
		s.pendingSizes = []int{hint, s.mtu}
	}
}

// recheckMTU immediately probes the known MTU and several lower sizes, unless a search is running or one ran too
// recently.
func (s *mtuSearch) recheckMTU(now time.Time) {
	if s.mtu == 0 || s.searching || s.attempts > 0 || now.Before(s.recheckAllowedAt) {
		return
	}
	s.startRecheck(now, minMTU)
	s.pendingSizes = s.candidateSizes()
}

// startRecheck starts an unscheduled search that first probes the known MTU. Further rechecks wait for one interval.
func (s *mtuSearch) startRecheck(now time.Time, floor int) {
	planned := s.nextCheck
	s.startSearch(minMTU, s.mtu+1)
	s.recheckAllowedAt = now.Add(s.config.Interval)
	s.isRecheck = true
	s.earlyAcceptSize = floor
	s.savedNextCheck = planned
	s.nextCheck = now
	s.pendingSizes = []int{s.mtu}
}

// setLimit sets the largest size to probe. It restarts a running search, and starts one if the known MTU was at the old
// limit.
func (s *mtuSearch) setLimit(now time.Time, limit int) {
	if limit == s.limit {
		return
	}
	full := s.mtu == s.limit
	s.limit = limit
	s.mtu = min(s.mtu, limit)
	if s.searching || full {
		s.restartSearch(now)
	}
}

// restartSearch abandons any running search and schedules an immediate check, because the known MTU may be too high or
// too low.
func (s *mtuSearch) restartSearch(now time.Time) {
	s.searching = false
	s.attempts = 0
	s.nextRaise = now
	if s.mtu > 0 {
		s.nextCheck = now
	}
}

// onSmallResponse records that the path returns small probes.
func (s *mtuSearch) onSmallResponse() { s.gotResponse = true }

// onResponse records that a probe of the given size was answered, even if late.
func (s *mtuSearch) onResponse(now time.Time, size int) {
	s.gotResponse = true
	if size > s.limit {
		return
	}
	if s.searching {
		s.low = max(s.low, size)
		s.pendingSizes = slices.DeleteFunc(s.pendingSizes, func(n int) bool { return n <= size })
		if len(s.pendingSizes) == 0 {
			s.nextCheck = now
		}
		return
	}
	s.mtu = max(s.mtu, size)
	if size == s.mtu {
		s.attempts, s.nextCheck = 0, now.Add(s.config.Check)
	}
}

// dueSizes returns the probe sizes to send now.
func (s *mtuSearch) dueSizes(now time.Time) []int {
	if s.limit == 0 || now.Before(s.nextCheck) {
		return nil
	}
	switch {
	case s.searching:
		s.advanceSearch(now)
	case s.mtu == 0:
		s.startSearch(minMTU, s.limit+1)
	case s.attempts == lostProbeThreshold && !s.gotResponse:
		s.scheduleCheck(now)
		return nil
	case s.attempts == lostProbeThreshold:
		s.startSearch(minMTU, s.mtu+1)
	case s.attempts == 0 && s.mtu < s.limit && !now.Before(s.nextRaise):
		s.startSearch(s.mtu, s.limit+1)
	}
	if !s.searching && s.nextCheck.After(now) {
		return nil
	}
	return s.nextAttempt(now)
}

// nextAttempt returns the search's unanswered sizes or, outside a search, the known MTU, and starts the timeout.
func (s *mtuSearch) nextAttempt(now time.Time) []int {
	if s.attempts == 0 {
		s.gotResponse = false
	}
	s.attempts++
	s.nextCheck = now.Add(s.config.Timeout)
	if s.searching {
		return slices.Clone(s.pendingSizes)
	}
	return []int{s.mtu}
}

func (s *mtuSearch) startSearch(low, high int) {
	s.searching = true
	s.isRecheck = false
	s.attempts = 0
	s.low, s.high = low, high
	s.pendingSizes = s.candidateSizes()
}

// advanceSearch keeps retrying the unanswered sizes until they have failed, and then narrows the range or finishes the
// search.
func (s *mtuSearch) advanceSearch(now time.Time) {
	switch {
	case len(s.pendingSizes) > 0 && s.attempts < lostProbeThreshold:
		return
	case len(s.pendingSizes) > 0 && !s.gotResponse:
		s.searching = false
		s.scheduleCheck(now)
		return
	case len(s.pendingSizes) > 0:
		s.high = s.pendingSizes[0]
		if s.isRecheck && s.low > minMTU && s.low >= s.earlyAcceptSize {
			// Use the working size right away, while the search continues for a larger one.
			s.mtu, s.nextRaise = min(s.mtu, s.low), now.Add(s.config.Raise)
		}
	}
	s.attempts, s.pendingSizes = 0, s.candidateSizes()
	if len(s.pendingSizes) == 0 {
		s.finishSearch(now)
	}
}

// finishSearch adopts the result of a search. A recheck that changed nothing restores the previous schedule, so that
// hints cannot postpone regular checks.
func (s *mtuSearch) finishSearch(now time.Time) {
	before := s.mtu
	s.searching, s.mtu = false, min(s.low, s.limit)
	s.scheduleCheck(now)
	if s.isRecheck && s.mtu == before {
		s.nextCheck = s.savedNextCheck
		return
	}
	s.nextRaise = now.Add(s.config.Raise)
}

// scheduleCheck resets the attempts and schedules the next periodic check.
func (s *mtuSearch) scheduleCheck(now time.Time) {
	s.attempts, s.nextCheck = 0, now.Add(s.config.Check)
}

// candidateSizes returns evenly spaced sizes between low and high, always including the largest possible one.
func (s *mtuSearch) candidateSizes() []int {
	top := s.high - 1
	if top != s.limit {
		top -= top % sizeStep
	}
	var out []int
	for i := 1; i <= sizesPerRound; i++ {
		size := s.low + (top-s.low)*i/sizesPerRound
		if i < sizesPerRound {
			size -= size % sizeStep
		}
		if size > s.low && !slices.Contains(out, size) {
			out = append(out, size)
		}
	}
	return out
}
