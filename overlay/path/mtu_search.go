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

// mtuSearch finds the largest packet that a path carries. Each round of a search probes a few sizes between the largest
// size known to work and the smallest size known to fail. Between searches, it periodically checks that the known MTU
// still works.
type mtuSearch struct {
	config             *Config
	timing             *timing
	limit              int
	mtu                int       // the last result; 0 if there is none yet
	nextCheck          time.Time // when to verify the known MTU, or to continue the search
	nextIncreaseSearch time.Time // when to search for a higher MTU
	failedAttempts     int       // consecutive attempts in which the probed size got no response

	lastCachedMTU    int       // the last Target.CachedMTU that was handled
	recheckAllowedAt time.Time // earliest time at which a cached MTU or an ICMP error may trigger another search
	lastPeerSize     int       // the size of the peer's last MTU probe that was handled

	searching bool
	// the search was triggered by a lower cached path MTU or an ICMP error, and not by the schedule
	isRecheck bool
	// during a recheck, a working size of at least this value is adopted before the search finishes
	earlyAcceptSize                 int
	savedNextCheck                  time.Time // the value of nextCheck before the recheck started
	largestWorking, smallestFailing int       // the largest size that worked, and the smallest size that failed
	pendingSizes                    []int
}

// isBusy reports whether a search is running, or a check has lost a probe. A check's first attempt does not count,
// because in a small mesh it coincides with each target update and with the peer's check.
func (s *mtuSearch) isBusy() bool { return s.searching || s.failedAttempts > 1 }

// handleCachedMTU immediately probes both the known MTU and the kernel's cached path MTU, if that is lower. cachedMTU
// comes from unauthenticated ICMP errors, so it is never adopted without a probe.
func (s *mtuSearch) handleCachedMTU(now time.Time, cachedMTU int) {
	if cachedMTU == 0 || cachedMTU >= s.mtu {
		s.lastCachedMTU = cachedMTU
		return
	}
	if cachedMTU == s.lastCachedMTU || s.isBusy() || now.Before(s.recheckAllowedAt) {
		return
	}
	s.lastCachedMTU = cachedMTU
	s.startRecheck(now, cachedMTU)
	if cachedMTU > minMTU {
		s.pendingSizes = []int{cachedMTU, s.mtu}
	}
}

// recheckMTU immediately probes the known MTU and several lower sizes, unless a search is running or one ran too
// recently.
func (s *mtuSearch) recheckMTU(now time.Time) {
	if s.mtu == 0 || s.isBusy() || now.Before(s.recheckAllowedAt) {
		return
	}
	s.startRecheck(now, minMTU)
	s.pendingSizes = s.candidateSizes()
}

// startRecheck starts an unscheduled search that first probes the known MTU. A working size of at least floor is
// adopted early. No further recheck starts for one probe interval.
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

// setLimit sets the largest size to probe. If the limit changes, it restarts a running search. It also starts a search
// if the limit rises or the known MTU was equal to the old limit, because the path may carry more.
func (s *mtuSearch) setLimit(now time.Time, limit int) {
	if limit == s.limit {
		return
	}
	mayCarryMore := limit > s.limit || s.mtu == s.limit
	s.limit = limit
	s.mtu = min(s.mtu, limit)
	if s.searching || mayCarryMore {
		s.restartSearch(now)
	}
}

// onPeerProbe starts a search if a probe from the peer exceeds the known MTU, as it does after the MTU of the peer's
// link was raised. The probe must also exceed the peer's previous one, so that a path that carries more in one
// direction is not searched again and again. A probe that arrives while the search is busy is ignored, because the
// peer repeats it.
func (s *mtuSearch) onPeerProbe(now time.Time, size int) {
	if size < minMTU || s.isBusy() {
		return
	}
	if size > max(s.mtu, s.lastPeerSize) && s.mtu < s.limit {
		s.restartSearch(now)
	}
	s.lastPeerSize = size
}

// restartSearch abandons any running search and schedules an immediate check, because the known MTU may be too high or
// too low.
func (s *mtuSearch) restartSearch(now time.Time) {
	s.searching = false
	s.failedAttempts = 0
	s.nextIncreaseSearch = now
	if s.mtu > 0 {
		s.nextCheck = now
	}
}

// onResponse records that a probe of the given size was answered, even if late.
func (s *mtuSearch) onResponse(now time.Time, size int) {
	if size > s.limit {
		return
	}
	if s.searching {
		s.largestWorking = max(s.largestWorking, size)
		s.pendingSizes = slices.DeleteFunc(s.pendingSizes, func(n int) bool { return n <= size })
		if len(s.pendingSizes) == 0 {
			s.nextCheck = now
		}
		return
	}
	s.mtu = max(s.mtu, size)
	if size == s.mtu && s.failedAttempts > 0 {
		s.scheduleCheck(now)
	}
}

// dueSizes returns the probe sizes to send now.
func (s *mtuSearch) dueSizes(now time.Time) []int {
	if now.Before(s.nextCheck) {
		return nil
	}
	switch {
	case s.searching:
		s.advanceSearch(now)
	case s.mtu == 0:
		s.startSearch(minMTU, s.limit+1)
	case s.failedAttempts == lostProbeThreshold:
		s.startSearch(minMTU, s.mtu+1)
	case s.failedAttempts == 0 && s.mtu < s.limit && !now.Before(s.nextIncreaseSearch):
		s.startSearch(s.mtu, s.limit+1)
	}
	if !s.searching && s.nextCheck.After(now) {
		return nil
	}
	return s.nextAttempt(now)
}

// nextAttempt returns the sizes to probe, and starts the timeout for their responses. During a search those are the
// sizes that are still unanswered. Otherwise it is the known MTU.
func (s *mtuSearch) nextAttempt(now time.Time) []int {
	s.failedAttempts++
	s.nextCheck = now.Add(s.timing.timeout())
	if s.searching {
		return slices.Clone(s.pendingSizes)
	}
	return []int{s.mtu}
}

func (s *mtuSearch) startSearch(low, high int) {
	s.searching = true
	s.isRecheck = false
	s.failedAttempts = 0
	s.largestWorking, s.smallestFailing = low, high
	s.pendingSizes = s.candidateSizes()
}

// advanceSearch moves a running search forward. Unanswered sizes are retried until lostProbeThreshold attempts have
// failed. It then narrows the range of sizes, or finishes the search.
func (s *mtuSearch) advanceSearch(now time.Time) {
	switch {
	case len(s.pendingSizes) > 0 && s.failedAttempts < lostProbeThreshold:
		return
	case len(s.pendingSizes) > 0:
		s.smallestFailing = s.pendingSizes[0]
		if s.isRecheck && s.largestWorking > minMTU && s.largestWorking >= s.earlyAcceptSize {
			// Use the working size right away, while the search continues for a larger one.
			s.mtu, s.nextIncreaseSearch = min(s.mtu, s.largestWorking), now.Add(s.config.MTURaiseInterval)
		}
	}
	s.failedAttempts, s.pendingSizes = 0, s.candidateSizes()
	if len(s.pendingSizes) == 0 {
		s.finishSearch(now)
	}
}

// finishSearch adopts the result of a search. If an unscheduled recheck changed nothing, it restores the previous
// schedule, so that forged ICMP errors cannot postpone the regular checks.
func (s *mtuSearch) finishSearch(now time.Time) {
	before := s.mtu
	s.searching, s.mtu = false, min(s.largestWorking, s.limit)
	s.scheduleCheck(now)
	if s.isRecheck && s.mtu == before {
		s.nextCheck = s.savedNextCheck
		return
	}
	s.nextIncreaseSearch = now.Add(s.config.MTURaiseInterval)
}

// scheduleCheck resets failedAttempts and schedules the next periodic check.
func (s *mtuSearch) scheduleCheck(now time.Time) {
	s.failedAttempts, s.nextCheck = 0, s.timing.lastTickWithin(now, s.config.MTUCheckInterval, s.timing.batch)
}

// candidateSizes returns evenly spaced probe sizes between largestWorking and smallestFailing, always including the
// largest size that may still work.
func (s *mtuSearch) candidateSizes() []int {
	top := s.smallestFailing - 1
	if top != s.limit {
		top -= top % sizeStep
	}
	var out []int
	for i := 1; i <= sizesPerRound; i++ {
		size := s.largestWorking + (top-s.largestWorking)*i/sizesPerRound
		if i < sizesPerRound {
			size -= size % sizeStep
		}
		if size > s.largestWorking && !slices.Contains(out, size) {
			out = append(out, size)
		}
	}
	return out
}
