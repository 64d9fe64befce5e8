package why

import (
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
)

// agentResponses holds the requests to the agents on a path, and their responses in the same order.
type agentResponses struct {
	requests       []Ask
	responses      []Answer
	now            time.Time
	nodeConditions map[string]string
	gaps           Gaps
}

func (r agentResponses) byIndex(i int) Answer {
	if i < 0 || i >= len(r.responses) {
		return Answer{}
	}
	return r.responses[i]
}

func (r agentResponses) first() Answer { return r.byIndex(0) }
func (r agentResponses) last() Answer  { return r.byIndex(len(r.requests) - 1) }

func (r agentResponses) byNode(node string) Answer {
	return r.byIndex(slices.IndexFunc(r.requests, func(a Ask) bool { return a.Node == node }))
}

// hasNodeChecks reports whether the agent responded with checks of its node.
func (a Answer) hasNodeChecks() bool { return a.Passage != nil && len(a.Passage.Checks) > 0 }

func (a Answer) checksOfKind(kinds ...agentapi.CheckKind) []agentapi.Check {
	if a.Passage == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(a.Passage.Checks), func(c agentapi.Check) bool { return !slices.Contains(kinds, c.Kind) })
}

// isDivertedInSourcePod reports whether the connection may not leave its pod through Kith's interface. The node's
// predictions then may not apply.
func (a Answer) isDivertedInSourcePod() bool {
	return slices.ContainsFunc(a.checksOfKind(agentapi.CheckSource), func(c agentapi.Check) bool { return c.Result == agentapi.CheckDiverted })
}

// applyChecks updates the hop's verdict and notes from an agent's checks of the given kinds.
func (s *Station) applyChecks(a Answer, kinds ...agentapi.CheckKind) {
	checks := a.checksOfKind(kinds...)
	if !a.hasNodeChecks() || len(checks) == 0 && slices.Contains(kinds, agentapi.CheckRoute) && a.mayHaveSkippedChecks() {
		s.markUnclear("")
	}
	var passed []string
	for _, c := range checks {
		switch c.Result {
		case agentapi.CheckPassed:
			passed = append(passed, c.Detail)
		case agentapi.CheckFailed:
			s.markStopped(s.Node + ": " + s.addNote("%s", c.Detail))
			if c.Kind == agentapi.CheckFirewall {
				// Obstacles has the description of the firewall, including how to fix it.
				s.Notes = append(s.Notes, a.Passage.Obstacles...)
			}
		case agentapi.CheckDiverted:
			s.markDiverted(s.Node + ": " + s.addNote("%s", c.Detail))
		default:
			s.markUnclear(s.Node + ": " + s.addNote("%s", c.Detail))
		}
	}
	if s.Checks = append(s.Checks, checks...); len(passed) > 0 && s.Verdict != Stops {
		s.addNote("verified: %s", strings.Join(passed, ", "))
	}
}

// mayHaveSkippedChecks reports whether the agent may have skipped the remaining checks because an earlier check did not
// pass.
func (a Answer) mayHaveSkippedChecks() bool {
	return slices.ContainsFunc(a.Passage.Checks, func(c agentapi.Check) bool { return c.Result != agentapi.CheckPassed })
}

// markIfUnverified marks the hop s as Unclear and adds a note, if the agent of the hop's node did not respond or sent no
// checks of the node.
func (r agentResponses) markIfUnverified(s *Station, a Answer) {
	switch {
	case a.Passage == nil:
		s.markUnclear(s.addNote("node %s was not checked: %s%s", s.Node, a.Error, r.nodeConditionsSuffix(s.Node)))
		if r.respondsToTunnelProbes(s.Node) {
			s.addNote("%s responds to tunnel probes; if its kubelet accepts no connections, its conntrack table may be full", s.Node)
		}
	case !a.hasNodeChecks():
		s.markUnclear(s.addNote("the agent on %s did not check routes, interfaces and NAT rules", s.Node))
	}
}

// nodeConditionsSuffix returns a node's unhealthy conditions as a suffix for a message, or "".
func (r agentResponses) nodeConditionsSuffix(node string) string {
	if r.nodeConditions[node] == "" {
		return ""
	}
	return "; Node conditions: " + r.nodeConditions[node]
}

// respondsToTunnelProbes reports whether any agent currently gets responses to its tunnel probes from node.
func (r agentResponses) respondsToTunnelProbes(node string) bool {
	return slices.ContainsFunc(r.responses, func(a Answer) bool {
		return a.Report != nil && slices.ContainsFunc(a.Report.Ways, func(w agentapi.Way) bool {
			return w.Node == node && w.SilentSince.IsZero() && w.RoundTrip > 0
		})
	})
}
