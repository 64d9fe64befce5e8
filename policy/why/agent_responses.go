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
	return r.byIndex(slices.IndexFunc(r.requests, func(request Request) bool { return request.Node == node }))
}

// hasNodeChecks reports whether the agent responded with checks of its node.
func (response Response) hasNodeChecks() bool {
	return response.NodeTrace != nil && len(response.NodeTrace.Checks) > 0
}

func (response Response) checksOfKind(kinds ...agentapi.CheckKind) []agentapi.Check {
	if response.NodeTrace == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(response.NodeTrace.Checks), func(c agentapi.Check) bool { return !slices.Contains(kinds, c.Kind) })
}

// isDivertedInSourcePod reports whether the connection may not leave its pod through Kith's interface. The node's
// predictions then may not apply.
func (response Response) isDivertedInSourcePod() bool {
	return slices.ContainsFunc(response.checksOfKind(agentapi.CheckSource), func(c agentapi.Check) bool { return c.Result == agentapi.CheckDiverted })
}

// applyChecks updates the hop's verdict and notes from an agent's checks of the given kinds.
func (hop *Hop) applyChecks(response Response, kinds ...agentapi.CheckKind) {
	checks := response.checksOfKind(kinds...)
	if !response.hasNodeChecks() || len(checks) == 0 && slices.Contains(kinds, agentapi.CheckRoute) && response.mayHaveSkippedChecks() {
		hop.markUnclear("")
	}
	var passed []string
	for _, c := range checks {
		switch c.Result {
		case agentapi.CheckPassed:
			passed = append(passed, c.Detail)
		case agentapi.CheckFailed:
			hop.markBlocked(hop.Node + ": " + hop.addNote("%s", c.Detail))
			if c.Kind == agentapi.CheckFirewall {
				// Obstacles has the description of the firewall, including how to fix it.
				hop.Notes = append(hop.Notes, response.NodeTrace.Obstacles...)
			}
		case agentapi.CheckDiverted:
			hop.markDiverted(hop.Node + ": " + hop.addNote("%s", c.Detail))
		default:
			hop.markUnclear(hop.Node + ": " + hop.addNote("%s", c.Detail))
		}
	}
	if hop.Checks = append(hop.Checks, checks...); len(passed) > 0 && hop.Verdict != Blocked {
		hop.addNote("verified: %s", strings.Join(passed, ", "))
	}
}

// mayHaveSkippedChecks reports whether the agent may have skipped the remaining checks because an earlier check did not
// pass.
func (response Response) mayHaveSkippedChecks() bool {
	return slices.ContainsFunc(response.NodeTrace.Checks, func(c agentapi.Check) bool { return c.Result != agentapi.CheckPassed })
}

// markIfUnverified marks a hop as Unclear and adds a note, if the agent of the hop's node did not respond or sent no
// checks of the node.
func (r agentResponses) markIfUnverified(hop *Hop, response Response) {
	switch {
	case response.NodeTrace == nil:
		hop.markUnclear(hop.addNote("node %s was not checked: %s%s", hop.Node, response.Error, r.nodeConditionsSuffix(hop.Node)))
		if r.respondsToTunnelProbes(hop.Node) {
			hop.addNote("%s responds to tunnel probes; if its kubelet accepts no connections, its conntrack table may be full", hop.Node)
		}
	case !response.hasNodeChecks():
		hop.markUnclear(hop.addNote("the agent on %s did not check routes, interfaces and NAT rules", hop.Node))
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
	return slices.ContainsFunc(r.responses, func(response Response) bool {
		return response.Report != nil && slices.ContainsFunc(response.Report.TunnelPaths, func(path agentapi.TunnelPath) bool {
			return path.Node == node && path.SilentSince.IsZero() && path.RoundTrip > 0
		})
	})
}
