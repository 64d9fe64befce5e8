package diff

import (
	"slices"
	"strings"
)

// addSelectors adds the lines that r.Lines does not already show.
func (r *Result) addSelectors(lines []SelectorLine) {
	byChange := r.linesWithCausesOf(lines)
	for _, s := range lines {
		candidates := byChange[s.perPolicy()[0]]
		switch i := slices.IndexFunc(candidates, func(i int) bool { return s.duplicates(r.Lines[i]) }); {
		case i < 0:
			r.Selectors = append(r.Selectors, s)
		case s.isolates():
			l := &r.Lines[candidates[i]]
			l.StillAllowed = append(l.StillAllowed, s.StillAllowed...)
		}
	}
}

// linesWithCausesOf returns the indexes of the r.Lines that have a selector line's causes, by its perPolicy result.
func (r *Result) linesWithCausesOf(selectors []SelectorLine) map[DecisionChange][]int {
	isWanted := map[DecisionChange]bool{}
	for _, s := range selectors {
		isWanted[s.perPolicy()[0]] = true
	}
	indexes, wantedParts := map[DecisionChange][]int{}, map[DecisionChange][]DecisionChange{}
	for i, l := range r.Lines {
		t := l.DecisionChanges[0]
		parts, known := wantedParts[t]
		if !known {
			parts = slices.DeleteFunc(t.perPolicy(), func(part DecisionChange) bool { return !isWanted[part] })
			wantedParts[t] = parts
		}
		for _, part := range parts {
			indexes[part] = append(indexes[part], i)
		}
	}
	return indexes
}

// perPolicy splits t into one change for each isolating policy, because a SelectorLine names only one of them.
func (t DecisionChange) perPolicy() (out []DecisionChange) {
	denial := &t.New
	if t.New.Allowed {
		denial = &t.Old
	}
	if denial.IsolatedBy == "" {
		return []DecisionChange{t}
	}
	for name := range strings.SplitSeq(denial.IsolatedBy, ", ") {
		*denial = Cause{IsolatedBy: name}
		out = append(out, t)
	}
	return out
}

// duplicates reports whether the change s is already shown by l, a line about existing pods with the same causes.
func (s SelectorLine) duplicates(l Line) bool {
	if s.allNamespaces || !l.subjects.containsFunc(s.subjectFilter.isRepresentedBy) {
		return false
	}
	if !s.byPortName && !slices.Equal(l.Ports, s.Ports) {
		return false
	}
	if s.onlyAPIServer {
		return l.peers.containsFunc((*Endpoint).isAPIServer)
	}
	if s.externalPeers == nil {
		return l.peers.containsFunc(s.peerFilter.isRepresentedBy)
	}
	return !slices.ContainsFunc(s.externalPeers, func(x *Endpoint) bool {
		return !x.unreferenced && !l.peers.containsFunc(func(e *Endpoint) bool { return e.Name == x.Name })
	})
}

// isRepresentedBy reports whether a line about e makes a line about f redundant. No pod represents a whole namespace,
// because the namespace may have other workloads than those in the input.
func (f podFilter) isRepresentedBy(e *Endpoint) bool {
	if len(f.labels) == 0 && !f.isOneWorkload {
		return false
	}
	for key, value := range f.labels {
		if has, ok := e.Labels[key]; !ok || has != value {
			return false
		}
	}
	return e.Type == Pod && strings.HasPrefix(e.Name, f.namespace+"/")
}
