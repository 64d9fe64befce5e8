package history

import (
	"cmp"
	"math"
	"slices"
	"time"
)

// MaxGaps limits the gaps of one history. Further gaps are joined with their neighbors, never dropped.
const MaxGaps = 64

// maxBriefGap is the longest downtime of an agent that is a brief restart. A restarted agent records the connections
// that are still open, so it misses only those that both started and ended meanwhile.
const maxBriefGap = 2 * time.Minute

// Cause is the reason for a Gap.
type Cause string

// The causes of gaps. Description explains each.
const (
	CauseAgentDown    Cause = "AgentDown"
	CauseAgentCrashed Cause = "AgentCrashed"
	CauseNotReporting Cause = "NotReporting"
	CauseEventsLost   Cause = "EventsLost"
	CauseDenialsLost  Cause = "DenialsLost"
	CauseOverflow     Cause = "Overflow"
	CauseStopped      Cause = "Stopped"
)

// description returns the cause as a clause for messages, or "" if the cause is not valid.
func (c Cause) description() string {
	switch c {
	case CauseAgentDown:
		return "the agent was restarting, down or not recording"
	case CauseAgentCrashed:
		return "the agent or its node stopped before the latest connections were stored"
	case CauseNotReporting:
		return "the node did not report: it was down or unreachable, or its agent was older, had the history turned off or could not write"
	case CauseEventsLost:
		return "connections were sampled or lost"
	case CauseDenialsLost:
		return "some denials were not recorded"
	case CauseOverflow:
		return "there were too many distinct connections to store"
	case CauseStopped:
		return "no agent maintained the history"
	}
	return ""
}

// AffectsAllowed reports whether allowed connections may be missing from a gap with this cause.
func (c Cause) AffectsAllowed() bool { return c != CauseDenialsLost }

// Gap is a period in which connections may have gone unrecorded. A connection that was still open at the end of a
// CauseAgentDown gap is recorded nevertheless.
type Gap struct {
	// Node is the node whose pods are affected. It is empty if the gap applies to several nodes or to all.
	Node  string    `json:"node,omitempty"`
	Cause Cause     `json:"cause"`
	From  time.Time `json:"from"`
	// Until may be in the future: an agent that keeps losing events extends its gap in advance, to save writes.
	Until time.Time `json:"until"`
	// BriefRestarts marks a gap of CauseAgentDown that joins several brief restarts, between which the agents recorded.
	// Such a gap has no Node.
	BriefRestarts bool `json:"briefRestarts,omitempty"`
	// Ongoing reports that the gap is not known to have ended. Only History.Coverage sets it.
	Ongoing bool `json:"-"`
}

// IsBrief reports whether the gap consists only of brief, graceful restarts that have ended.
func (g Gap) IsBrief() bool {
	return g.Cause == CauseAgentDown && !g.Ongoing && (g.BriefRestarts || g.Until.Sub(g.From) <= maxBriefGap)
}

// Description returns the reason for the gap as a clause for messages.
func (g Gap) Description() string {
	if g.BriefRestarts {
		return "agents restarted several times, each time for at most two minutes"
	}
	return g.Cause.description()
}

// Contains reports whether g makes other redundant.
func (g Gap) Contains(other Gap) bool {
	if g.BriefRestarts && !other.IsBrief() {
		return false
	}
	return g.Cause == other.Cause && (g.Node == "" || g.Node == other.Node) && !other.From.Before(g.From) && !other.Until.After(g.Until)
}

// MergeGaps returns at most MaxGaps gaps that contain all the given ones, sorted by their start.
func MergeGaps(gaps ...[]Gap) []Gap {
	all := slices.Concat(gaps...)
	for i, g := range all {
		all[i].From, all[i].Until = wholeSeconds(g.From), wholeSeconds(g.Until.Add(time.Second-1))
	}
	all = joinOverlapping(all)
	for len(all) > MaxGaps {
		all = joinOverlapping(joinOnePair(all))
	}
	slices.SortFunc(all, func(a, b Gap) int {
		return cmp.Or(a.From.Compare(b.From), cmp.Compare(a.Cause, b.Cause), compareSeries(a, b))
	})
	return all
}

// compareSeries orders gaps by node and cause, with joined restarts first. A series is the gaps that compare as equal.
func compareSeries(a, b Gap) int {
	order := cmp.Or(cmp.Compare(a.Node, b.Node), cmp.Compare(a.Cause, b.Cause))
	switch {
	case order != 0 || a.BriefRestarts == b.BriefRestarts:
		return order
	case a.BriefRestarts:
		return -1
	}
	return 1
}

// joinOverlapping joins the overlapping gaps of each series, and drops those that a gap of all nodes contains.
func joinOverlapping(all []Gap) (joined []Gap) {
	slices.SortFunc(all, func(a, b Gap) int {
		return cmp.Or(compareSeries(a, b), a.From.Compare(b.From))
	})
	ofAllNodes := 0 // counts the gaps without a node, which sort first
	for _, g := range all {
		last := len(joined) - 1
		switch {
		case slices.ContainsFunc(joined[:ofAllNodes], func(wide Gap) bool { return wide.Contains(g) }):
		case last >= 0 && compareSeries(joined[last], g) == 0 && !g.From.After(joined[last].Until):
			joined[last].Until = Later(joined[last].Until, g.Until)
		default:
			joined = append(joined, g)
			if g.Node == "" {
				ofAllNodes++
			}
		}
	}
	return joined
}

// joinOnePair returns one gap fewer. It joins brief restarts only with each other, so that restarts never create a gap
// that makes a result inconclusive. Restarts go first, unless the other gaps are more numerous and as close, because
// a reader that ignores Gap.BriefRestarts takes joined restarts for one outage.
func joinOnePair(all []Gap) []Gap {
	brief := slices.DeleteFunc(slices.Clone(all), func(g Gap) bool { return !g.IsBrief() })
	others := slices.DeleteFunc(all, Gap.IsBrief)
	_, briefDistance := closestPair(brief)
	_, otherDistance := closestPair(others)
	if len(brief) >= len(others) || briefDistance < otherDistance {
		return append(others, joinClosest(brief)...)
	}
	return append(joinClosest(others), brief...)
}

// closestPair sorts all, and finds the two neighbors of equal cause that have the least time between them. Without such
// a pair, that time is the longest Duration.
func closestPair(all []Gap) (first int, between time.Duration) {
	slices.SortFunc(all, func(a, b Gap) int {
		return cmp.Or(cmp.Compare(a.Cause, b.Cause), a.From.Compare(b.From), cmp.Compare(a.Node, b.Node))
	})
	distance := func(i int) time.Duration { return max(0, all[i+1].From.Sub(all[i].Until)) }
	best := -1
	for i := range len(all) - 1 {
		if all[i].Cause == all[i+1].Cause && (best < 0 || distance(i) < distance(best)) {
			best = i
		}
	}
	if best < 0 {
		return best, math.MaxInt64
	}
	return best, distance(best)
}

// joinClosest joins the closestPair, which must exist.
func joinClosest(all []Gap) []Gap {
	best, _ := closestPair(all)
	all[best].BriefRestarts = all[best].IsBrief() && all[best+1].IsBrief()
	all[best].Until = Later(all[best].Until, all[best+1].Until)
	if all[best].BriefRestarts || all[best].Node != all[best+1].Node {
		all[best].Node = ""
	}
	return slices.Delete(all, best+1, best+2)
}

func wholeSeconds(t time.Time) time.Time { return t.UTC().Truncate(time.Second) }

// Later returns the later of two times.
func Later(a, b time.Time) time.Time { return slices.MaxFunc([]time.Time{a, b}, time.Time.Compare) }

// Earlier returns the earlier of two times, and ignores one that is zero.
func Earlier(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}
