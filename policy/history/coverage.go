package history

import "time"

// Coverage is the period for which a history is evidence. Between Since and Until, and outside Gaps, a connection
// without an entry did not happen.
type Coverage struct {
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
	c := Coverage{Since: Earlier(Later(h.Since, now.Add(-Retention)), now), Stale: now.After(h.NextCheck)}
	c.Until = Earlier(Later(h.CompleteUntil, c.Since), now)
	for _, g := range h.Gaps {
		g.Ongoing = g.Until.After(now) || g.Cause == CauseNotReporting && !g.Until.Before(h.CompleteUntil)
		if g.Ongoing {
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
