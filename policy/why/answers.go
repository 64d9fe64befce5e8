package why

import (
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/agentapi"
)

// agentResponses holds the requests to the agents on a path, and their responses in the same order.
type heard struct {
	asks    []Ask
	answers []Answer
	now     time.Time
	unfit   map[string]string
	gaps    Gaps
}

func (h heard) at(i int) Answer {
	if i < 0 || i >= len(h.answers) {
		return Answer{}
	}
	return h.answers[i]
}

func (h heard) first() Answer { return h.at(0) }
func (h heard) last() Answer  { return h.at(len(h.asks) - 1) }

func (h heard) of(node string) Answer {
	return h.at(slices.IndexFunc(h.asks, func(a Ask) bool { return a.Node == node }))
}

// hasNodeChecks reports whether the agent responded, and is recent enough to check its node.
func (a Answer) verified() bool { return a.Passage != nil && len(a.Passage.Checks) > 0 }

func (a Answer) checks(kinds ...agentapi.CheckKind) []agentapi.Check {
	if a.Passage == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(a.Passage.Checks), func(c agentapi.Check) bool { return !slices.Contains(kinds, c.Kind) })
}

// applyChecks updates the hop's verdict and notes from an agent's checks of the given kinds.
func (s *Station) verify(a Answer, kinds ...agentapi.CheckKind) {
	checks := a.checks(kinds...)
	if !a.verified() || len(checks) == 0 && slices.Contains(kinds, agentapi.CheckRoute) && a.interrupted() {
		s.doubt("")
	}
	var passed []string
	for _, c := range checks {
		switch c.Result {
		case agentapi.CheckPassed:
			passed = append(passed, c.Detail)
		case agentapi.CheckFailed:
			s.stop(s.Node + ": " + s.note("%s", c.Detail))
			if c.Kind == agentapi.CheckFirewall {
				s.Notes = append(s.Notes, a.Passage.Obstacles...) // the obstacles include the remedy
			}
		case agentapi.CheckDiverted:
			s.divert(s.Node + ": " + s.note("%s", c.Detail))
		default:
			s.doubt(s.Node + ": " + s.note("%s", c.Detail))
		}
	}
	if s.Checks = append(s.Checks, checks...); len(passed) > 0 && s.Verdict != Stops {
		s.note("verified: %s", strings.Join(passed, ", "))
	}
}

// checksCutShort reports whether a check that did not pass may have kept the agent from checking the rest of the path.
func (a Answer) interrupted() bool {
	return slices.ContainsFunc(a.Passage.Checks, func(c agentapi.Check) bool { return c.Result != agentapi.CheckPassed })
}

// explainUnverified marks the hop as unclear, with the reason, if its node's agent did not respond or is too old.
func (h heard) explainUnverified(s *Station, a Answer) {
	switch {
	case a.Passage == nil:
		s.doubt(s.note("node %s was not checked: %s%s", s.Node, a.Error, h.against(s.Node)))
		if h.hears(s.Node) {
			s.note("%s responds to tunnel probes; if its kubelet accepts no connections, its conntrack table may be full", s.Node)
		}
	case !a.verified():
		for _, obstacle := range a.Passage.Obstacles {
			s.doubt(s.Node + ": " + s.note("%s", obstacle))
		}
		s.doubt(s.note("the agent on %s is too old to check routes, interfaces and NAT rules; upgrade Kith", s.Node))
	}
}

// nodeConditionsSuffix returns a node's unhealthy conditions as a suffix for a message, or "".
func (h heard) against(node string) string {
	if h.unfit[node] == "" {
		return ""
	}
	return "; Node conditions: " + h.unfit[node]
}

// respondsToTunnelProbes reports whether any agent currently gets responses to its tunnel probes from node.
func (h heard) hears(node string) bool {
	return slices.ContainsFunc(h.answers, func(a Answer) bool {
		return a.Report != nil && slices.ContainsFunc(a.Report.Ways, func(w agentapi.Way) bool {
			return w.Node == node && w.SilentSince.IsZero() && w.RoundTrip > 0
		})
	})
}
