package diff

import (
	"slices"

	"github.com/kithnet/kith/policy"
)

// lineRegions locates a SelectorLine in the connectionSpace that produced it.
type lineRegions struct {
	subjects  region // all connections of the line's subjects
	described region // the connections that match the line's description, whether or not they change
	fixed     *fixedEndpoint
}

// isolates reports whether t is the effect of a pod's first NetworkPolicy in its direction.
func (t DecisionChange) isolates() bool {
	return t.New.IsolatedBy != "" && t.Old.Tier != policy.NetworkPolicy.String()
}

// addStillAllowed sets StillAllowed in the lines. It has a step limit of its own, and leaves the remaining lines
// unchanged at that limit, because they are correct without the details. It must be the last operation on s.
func (s *connectionSpace) addStillAllowed(clusters [numVersions]policy.Cluster, lines []SelectorLine) {
	defer func(steps int) { s.steps = steps }(s.steps)
	s.stepLimit = s.steps + maxSteps/2
	byNamespace := map[string][numVersions]policy.Cluster{"": clusters}
	for i, l := range lines {
		if l.New.Allowed || !l.Partial && !l.isolates() {
			continue
		}
		namespace := l.subjectFilter.namespace
		if _, known := byNamespace[namespace]; !known {
			byNamespace[namespace] = withPolicies(clusters, func(q policy.Policy, _ int) bool { return mayApplyIn(q, namespace) })
		}
		found := s.stillAllowed(byNamespace[namespace], l)
		if s.overStepLimit() {
			return
		}
		lines[i].StillAllowed = found
	}
}

func (s *connectionSpace) stillAllowed(clusters [numVersions]policy.Cluster, l SelectorLine) (out []SelectorLine) {
	s.fixed = l.regions.fixed
	defer func() { s.fixed = nil }()
	scope := s.and(l.regions.subjects, s.where(varPeerType, span{0, peerSamePod}))
	if peer := s.fixedPod(varPeerLabels, 1); peer != nil {
		scope = s.and(scope, s.wherePeerIs(peer))
	}
	var allowing [numVersions][]causeRegion
	var allowed [numVersions]region
	for v, c := range clusters {
		e := symbolicEvaluation{connectionSpace: s, version: v, direction: l.Direction, undecided: scope}
		allowing[v] = slices.DeleteFunc(e.run(c.Policies), func(o causeRegion) bool { return !o.cause.Allowed })
		for _, o := range allowing[v] {
			allowed[v] = s.or(allowed[v], o.region)
		}
	}
	relevant := allowed[0]
	if !l.isolates() {
		relevant = s.and(relevant, l.regions.described)
	}
	for _, o := range allowing[1] {
		shown := s.and(o.region, relevant)
		if !s.isPossible(shown) {
			continue
		}
		if o.cause.Policy != (policy.Name{}) {
			// A rule is easier to recognize if its overlap with earlier rules is not subtracted.
			shown = s.and(o.matched, allowed[1])
		}
		if s.overStepLimit() {
			return nil
		}
		kept := s.describe(shown, DecisionChange{Direction: l.Direction, New: o.cause})
		if s.fixedPod(varSubjectLabels, 1) != nil {
			kept.Subject = l.Subject
		}
		if s.fixedPod(varPeerLabels, 1) != nil {
			kept.Peers = l.Peers
		}
		out = append(out, kept)
	}
	return out
}
