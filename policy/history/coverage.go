package history

import (
	"slices"
	"time"
)

// maxRolloutTime is the longest time that the agents may take to turn on the history, one after the other.
const maxRolloutTime = 6 * time.Hour

// Coverage is the period for which a history is evidence. Between Since and Until, and outside Gaps, a connection
// without an entry did not happen.
type Coverage struct {
	// Since is the time from which all nodes recorded. It may be later than History.Since.
	Since time.Time
	// Until is the time up to which the history is verified. Later connections usually appear within WriteDelay, but
	// may be missing. Until equals Since if nothing is verified yet.
	Until time.Time
	// Stale reports that the check after Until is overdue, so recording has probably stopped. Gaps then ends with an
	// ongoing gap of CauseStopped.
	Stale bool
	// Gaps are the gaps between Since and now, sorted by their start and clipped to that period. They concern only
	// nodes that ran pods of the namespace at the time.
	Gaps []Gap
}

// Coverage returns the period that h covers at the time now.
func (h History) Coverage(now time.Time) Coverage {
	now = wholeSeconds(now)
	if h.Since.IsZero() {
		return Coverage{Since: now, Until: now}
	}
	c := Coverage{Since: Earlier(Later(h.rolloutEnd(now), now.Add(-Retention)), now), Stale: now.After(h.NextCheck)}
	c.Until = Earlier(Later(h.CompleteUntil, c.Since), now)
	for _, g := range h.Gaps {
		if g.Ongoing = h.isOngoing(g, now); g.Ongoing {
			g.Until = now
		}
		if g.Until.After(c.Since) || g.Ongoing {
			g.From = Earlier(Later(g.From, c.Since), g.Until)
			c.Gaps = append(c.Gaps, g)
		}
	}
	if c.Stale {
		c.Gaps = append(c.Gaps, Gap{Cause: CauseStopped, From: c.Until, Until: now, Ongoing: true})
	}
	return c
}

func (h History) isOngoing(g Gap, now time.Time) bool {
	return g.Until.After(now) || g.Cause == CauseNotReporting && !g.Until.Before(h.CompleteUntil)
}

// rolloutEnd returns the end of the gaps with which the history begins. The first agent that records creates the
// object, so every agent that the rollout reaches later has such a gap. Coverage starts after those gaps. Reporting
// them instead would make every result inconclusive until they expire.
func (h History) rolloutEnd(now time.Time) time.Time {
	end := h.Since
	for _, g := range h.Gaps {
		wasNotRecording := slices.Contains([]Cause{CauseAgentDown, CauseNotReporting, CauseStopped}, g.Cause) && !g.BriefRestarts
		endedInRollout := !h.isOngoing(g, now) && g.Until.Sub(h.Since) <= maxRolloutTime
		if wasNotRecording && endedInRollout && !g.From.After(end) {
			end = Later(end, g.Until)
		}
	}
	return end
}
