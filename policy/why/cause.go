package why

import (
	"cmp"
	"slices"
	"strings"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy/flow"
)

// overallVerdict returns the verdict of a whole trace, with the kind of the deciding hop and its cause. The deciding
// hop is the first hop that stops the connection, or else the first Unclear hop that has a cause.
func overallVerdict(all []Hop) (v Verdict, at HopKind, cause string) {
	if i := slices.IndexFunc(all, func(hop Hop) bool { return hop.Verdict == Blocked }); i >= 0 {
		return Blocked, all[i].Kind, cmp.Or(all[i].cause, all[i].Summary)
	}
	if i := slices.IndexFunc(all, func(hop Hop) bool { return hop.Verdict == Unclear && hop.cause != "" }); i >= 0 {
		return Unclear, all[i].Kind, all[i].cause
	}
	return Passes, "", ""
}

// maxRecentFlows limits the flow records in a Result.
const maxRecentFlows = 4

// recentFlows returns the newest flow records of this connection from all agents. It skips records of pods that
// previously had one of the IPs.
func (c *connectionPath) recentFlows(responses []Response) []flow.Record {
	var all []flow.Record
	for _, response := range responses {
		for _, r := range response.Flows {
			if r.Lost == 0 && c.from.matchesRecord(r.Source) && c.to.matchesRecord(r.Destination) {
				all = append(all, r)
			}
		}
	}
	flow.Sort(all)
	return all[max(0, len(all)-maxRecentFlows):]
}

// matchesRecord reports whether an endpoint in a flow record could be e. It returns false only if the record names a
// different pod, which had e's IP earlier.
func (e endpoint) matchesRecord(recorded flow.Endpoint) bool {
	if e.pod == nil || recorded.Owner == nil || recorded.Pod == "" {
		return true
	}
	return recorded.Pod == e.pod.Name && recorded.Namespace == e.pod.Namespace
}

// relevantProblems returns the problems in a node's report that mention the source or destination pod. If the kernel's
// verdict differs from the policies, it returns all of them.
func (c *connectionPath) relevantProblems(r *agentapi.Report, k *KernelVerdict) []string {
	if r == nil {
		return nil
	}
	if k != nil && k.Differs {
		return slices.Concat(r.Reasons, r.Problems)
	}
	var pods []string
	for _, p := range []*Pod{c.from.pod, c.to.pod} {
		if p != nil {
			pods = append(pods, p.String())
		}
	}
	return agentapi.ProblemTexts(slices.DeleteFunc(slices.Clone(r.Diagnostics), func(p agentapi.Problem) bool {
		name, _, _ := strings.Cut(strings.TrimPrefix(cmp.Or(p.Subject, p.Object), "pod "), " ") // an interface may follow
		return !slices.Contains(pods, name)
	}))
}
