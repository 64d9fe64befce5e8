package diff

import (
	"slices"
	"strings"
)

// addSelectors adds the lines that r.Lines does not already show.
func (r *Result) addSelectors(lines []SelectorLine) {
	byChange := map[DecisionChange][]int{} // indexes into r.Lines
	for i, l := range r.Lines {
		t := l.DecisionChanges[0]
		for _, before := range t.Old.perPolicy() {
			for _, after := range t.New.perPolicy() {
				key := DecisionChange{t.Direction, before, after}
				byChange[key] = append(byChange[key], i)
			}
		}
	}
	for _, s := range lines {
		candidates := byChange[DecisionChange{s.Direction, s.Old.perPolicy()[0], s.New.perPolicy()[0]}]
		switch i := slices.IndexFunc(candidates, func(i int) bool { return s.duplicates(r.Lines[i]) }); {
		case i < 0:
			r.Selectors = append(r.Selectors, s)
		case s.isolates():
			l := &r.Lines[candidates[i]]
			l.StillAllowed = append(l.StillAllowed, s.StillAllowed...)
		}
	}
}

// perPolicy splits c into one cause for each isolating policy, because the cause of a SelectorLine names only one.
func (c Cause) perPolicy() (out []Cause) {
	if c.IsolatedBy == "" {
		return []Cause{c}
	}
	for name := range strings.SplitSeq(c.IsolatedBy, ", ") {
		out = append(out, Cause{IsolatedBy: name})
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
