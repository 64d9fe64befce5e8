package why

import (
	"cmp"
	"slices"
	"strings"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/policy/flow"
)

// decisive returns the overall verdict with its station and cause: the first that stops the connection, or else is unclear.
func decisive(all []Station) (v Verdict, at Kind, cause string) {
	if i := slices.IndexFunc(all, func(s Station) bool { return s.Verdict == Stops }); i >= 0 {
		return Stops, all[i].Kind, cmp.Or(all[i].cause, all[i].Says)
	}
	if i := slices.IndexFunc(all, func(s Station) bool { return s.Verdict == Unclear && s.cause != "" }); i >= 0 {
		return Unclear, all[i].Kind, all[i].cause
	}
	return Passes, "", ""
}

// mostSeen bounds the records that are shown.
const mostSeen = 4

// seen are the last records of this connection at both ends. Those of pods that had an address before are of others.
func (c *course) seen(answers []Answer) []flow.Record {
	var all []flow.Record
	for _, a := range answers {
		for _, r := range a.Flows {
			if r.Lost == 0 && c.from.was(r.Source) && c.to.was(r.Destination) {
				all = append(all, r)
			}
		}
	}
	flow.Sort(all)
	return all[max(0, len(all)-mostSeen):]
}

// was reports whether a record can be of who is there now.
func (p place) was(recorded flow.Party) bool {
	if p.pod == nil || recorded.Who == nil || recorded.Pod == "" {
		return true
	}
	return recorded.Pod == p.pod.Name && recorded.Namespace == p.pod.Namespace
}

// problems are what a node says of itself that has to do with an end of the connection; all of it, if its kernel does not do what the
// policies say.
func (c *course) problems(r *agentapi.Report, k *Kernel) []string {
	if r == nil {
		return nil
	}
	all := slices.Concat(r.Reasons, r.Problems)
	if k != nil && k.Differs {
		return all
	}
	return slices.DeleteFunc(all, func(problem string) bool {
		return !slices.ContainsFunc([]*Pod{c.from.pod, c.to.pod}, func(p *Pod) bool {
			return p != nil && slices.Contains(strings.FieldsFunc(problem, func(r rune) bool { return strings.ContainsRune(" ,:;", r) }), p.String())
		})
	})
}
