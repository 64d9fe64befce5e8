package why

import (
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
)

// agentResponses holds the requests to the agents on a path, and their responses in the same order.
type agentResponses struct {
	requests       []Request
	responses      []Response
	now            time.Time
	nodeConditions map[string]string
	gaps           PermissionGaps
}

func (r agentResponses) byIndex(i int) Response {
	if i < 0 || i >= len(r.responses) {
		return Response{}
	}
	return r.responses[i]
}

func (r agentResponses) first() Response { return r.byIndex(0) }
func (r agentResponses) last() Response  { return r.byIndex(len(r.requests) - 1) }

func (r agentResponses) byNode(node string) Response {
	return r.byIndex(slices.IndexFunc(r.requests, func(a Request) bool { return a.Node == node }))
}

// hasNodeChecks reports whether the agent responded with checks of its node.
func (a Response) hasNodeChecks() bool { return a.NodeTrace != nil && len(a.NodeTrace.Checks) > 0 }

func (a Response) checksOfKind(kinds ...agentapi.CheckKind) []agentapi.Check {
	if a.NodeTrace == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(a.NodeTrace.Checks), func(c agentapi.Check) bool { return !slices.Contains(kinds, c.Kind) })
}

// isDivertedInSourcePod reports whether the connection may not leave its pod through Kith's interface. The node's
// predictions then may not apply.
func (a Response) isDivertedInSourcePod() bool {
	return slices.ContainsFunc(a.checksOfKind(agentapi.CheckSource), func(c agentapi.Check) bool { return c.Result == agentapi.CheckDiverted })
}

// applyChecks updates the hop's verdict and notes from an agent's checks of the given kinds.
func (s *Hop) applyChecks(a Response, kinds ...agentapi.CheckKind) {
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
			s.markBlocked(s.Node + ": " + s.addNote("%s", c.Detail))
			if c.Kind == agentapi.CheckFirewall {
				// Obstacles has the description of the firewall, including how to fix it.
				s.Notes = append(s.Notes, a.NodeTrace.Obstacles...)
			}
		case agentapi.CheckDiverted:
			s.markDiverted(s.Node + ": " + s.addNote("%s", c.Detail))
		default:
			s.markUnclear(s.Node + ": " + s.addNote("%s", c.Detail))
		}
	}
	if s.Checks = append(s.Checks, checks...); len(passed) > 0 && s.Verdict != Blocked {
		s.addNote("verified: %s", strings.Join(passed, ", "))
	}
}

// mayHaveSkippedChecks reports whether the agent may have skipped the remaining checks because an earlier check did not
// pass.
func (a Response) mayHaveSkippedChecks() bool {
	return slices.ContainsFunc(a.NodeTrace.Checks, func(c agentapi.Check) bool { return c.Result != agentapi.CheckPassed })
}

// markIfUnverified marks the hop s as Unclear and adds a note, if the agent of the hop's node did not respond or sent no
// checks of the node.
func (r agentResponses) markIfUnverified(s *Hop, a Response) {
	switch {
	case a.NodeTrace == nil:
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
	return slices.ContainsFunc(r.responses, func(a Response) bool {
		return a.Report != nil && slices.ContainsFunc(a.Report.TunnelPaths, func(w agentapi.TunnelPath) bool {
			return w.Node == node && w.SilentSince.IsZero() && w.RoundTrip > 0
		})
	})
}
