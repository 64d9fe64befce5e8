package lint

import (
	"maps"
	"slices"
)

// Lint cannot read or evaluate some parts of the input, and those parts may have further policies or pods. The checks
// give no finding that such a part could remove. They therefore run a second time as if the input were complete, and
// what only that run finds is a possible denial. No check has to know about this, so none can withhold a result
// silently.

// assumingComplete returns the input as if it were complete, and whether that changed it.
func (in Input) assumingComplete() (complete Input, wasIncomplete bool) {
	wasIncomplete = len(in.ForeignPolicies) > 0 || len(in.ChartNamespaces) > 0 || in.HasUnreadForeignPolicies
	in.ForeignPolicies, in.ChartNamespaces = nil, nil
	in.HasUnreadForeignPolicies = false
	in.PodGenerators = maps.Clone(in.PodGenerators)
	for namespace, all := range in.PodGenerators {
		in.PodGenerators[namespace] = filter(all, func(g PodGenerator) bool { return !g.IsUnread })
	}
	return in, wasIncomplete
}

// withPossibleDenials adds the findings that were withheld because the input is incomplete. It also drops the fixes of
// all possible denials, because such a fix may allow what is already allowed elsewhere.
func withPossibleDenials(r Report, in Input) Report {
	candidates := r.PossibleDenials
	if complete, wasIncomplete := in.assumingComplete(); wasIncomplete {
		l := newLinter(complete)
		candidates = slices.Concat(candidates, l.findDenials(), l.report.PossibleDenials)
	}
	isListed := subjectsOf(r.Findings)
	r.PossibleDenials = nil
	for _, f := range candidates {
		if !isListed[f.subject()] {
			isListed[f.subject()] = true
			f.Edits, f.Advice = nil, ""
			f.isPossible = true
			r.PossibleDenials = append(r.PossibleDenials, f)
		}
	}
	slices.SortStableFunc(r.PossibleDenials, compareLocations)
	return r
}

// findingSubject is what a finding is about: a connection, or else a code at a location. Two runs on different inputs
// may explain the same subject differently.
type findingSubject struct {
	connection connectionKey
	code       Code
	location   Location
}

func (f Finding) subject() findingSubject {
	if f.Connection != nil {
		return findingSubject{connection: f.Connection.key()}
	}
	return findingSubject{code: f.Code, location: f.Location}
}

func subjectsOf(findings []Finding) map[findingSubject]bool {
	all := map[findingSubject]bool{}
	for _, f := range findings {
		all[f.subject()] = true
	}
	return all
}
