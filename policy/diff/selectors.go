package diff

import (
	"cmp"
	"slices"

	"github.com/kithnet/kith/policy"
)

// diffSelectors compares the ingress and egress decisions of both clusters symbolically, for all pods that could exist
// and the given values of varPeerType. complete is false if the comparison exceeded maxSteps.
func (d *differ) diffSelectors(peerTypes span) (lines []SelectorLine, complete bool) {
	clusters := [numVersions]policy.Cluster{d.snapshots[0].cluster, d.snapshots[1].cluster}
	pods := d.changedPods()
	var before, after, withoutPods func(changedPod) []policy.Policy
	if len(pods) > 0 {
		before, after = indexByPeer(clusters[0].Policies), indexByPeer(clusters[1].Policies)
		withoutPods = indexByPeer(policiesWithoutPods(clusters[1]))
	}
	return withConnectionSpace(clusters, func(s *connectionSpace) (lines []SelectorLine) {
		scope := s.and(s.allConnections(), s.where(varPeerType, peerTypes))
		lines = s.compareDecisions(clusters, scope)
		for _, p := range pods {
			if s.overStepLimit() {
				break
			}
			if p.versions[0] == nil {
				lines = append(lines, s.linesAsNewPeer(clusters[1], withoutPods(p), p, scope)...)
			} else {
				lines = append(lines, s.linesAsPeer(clusters, [numVersions][]policy.Policy{before(p), after(p)}, p, scope)...)
			}
			lines = append(lines, s.linesAsSubject(clusters, p, scope)...)
		}
		if !s.overStepLimit() {
			s.addStillAllowed(clusters, lines)
		}
		return lines
	})
}

// withConnectionSpace calls compare with new spaces until it stays within the step limit, and returns its sorted lines.
func withConnectionSpace(clusters [numVersions]policy.Cluster, compare func(*connectionSpace) []SelectorLine) (lines []SelectorLine, complete bool) {
	// A diagram grows exponentially with the independent labels that it tests before the peer and the port. Opt-in
	// labels are independent, and may be on either end, so each order gets a short attempt first.
	const shortAttempt = maxSteps / 16
	for _, options := range []diagramOptions{{stepLimit: shortAttempt}, {stepLimit: shortAttempt, lastGroup: varSubjectLabels}, {stepLimit: maxSteps}} {
		s := newConnectionSpace(clusters, options)
		if lines = compare(s); !s.overStepLimit() {
			slices.SortStableFunc(lines, func(a, b SelectorLine) int { return cmp.Compare(a.Subject, b.Subject) })
			return lines, true
		}
	}
	return nil, false
}

// compareDecisions returns the changes among the connections in scope.
func (s *connectionSpace) compareDecisions(clusters [numVersions]policy.Cluster, scope region) (lines []SelectorLine) {
	for _, d := range []policy.Direction{policy.Ingress, policy.Egress} {
		affected := s.and(scope, s.changeScope(clusters, d))
		var outcomes [numVersions][]causeRegion
		for v, c := range clusters {
			e := symbolicEvaluation{connectionSpace: s, version: v, direction: d, undecided: affected}
			outcomes[v] = e.run(c.Policies)
		}
		lines = append(lines, s.changeLines(d, s.flippedOutcomes(outcomes[0], outcomes[1]), s.flippedOutcomes(outcomes[1], outcomes[0]))...)
	}
	return lines
}

// causeRegion is a set of connections that are all allowed or denied for the same reason, such as one rule.
type causeRegion struct {
	cause     Cause
	region    region
	matched   region // region, plus the connections that the rule matches but an earlier rule decides
	namespace string // the subjects' namespace if a NetworkPolicy decides, otherwise empty
}

// symbolicEvaluation is the counterpart of policy.Decide for sets of connections: it computes the ingress or egress
// decision for all possible connections at once.
type symbolicEvaluation struct {
	*connectionSpace
	version   int
	direction policy.Direction
	undecided region
	outcomes  []causeRegion
}

func (e *symbolicEvaluation) run(all []policy.Policy) []causeRegion {
	tiers := map[policy.Tier][]policy.Policy{}
	for _, p := range slices.SortedFunc(slices.Values(all), policy.Policy.Compare) {
		if p.RulesFor(e.direction) != nil && e.and(e.subjectRegion(p, e.version), e.undecided) != emptyRegion {
			tiers[p.Tier] = append(tiers[p.Tier], p)
		}
	}
	if e.direction == policy.Ingress {
		e.takeUndecided(e.where(varPeerType, singleValueSpan(peerLocalNode), singleValueSpan(peerLinkLocal)))
	}
	e.evaluateTier(tiers[policy.Admin])
	isolating := tiers[policy.NetworkPolicy]
	for _, p := range isolating {
		exempt := e.and(e.subjectRegion(p, e.version), e.where(varPeerType, singleValueSpan(peerSamePod)))
		e.recordDecision(exempt, Cause{Allowed: true, Tier: p.Tier.String()}, p.Namespace)
	}
	e.evaluateTier(isolating)
	// Sort the policies with the shortest (usually broadest) pod selector first. A denied connection is attributed to
	// the first policy that isolates its pod, so this order gives the fewest output lines.
	slices.SortStableFunc(isolating, func(a, b policy.Policy) int {
		return cmp.Compare(len(selectorKey(a.Subject)), len(selectorKey(b.Subject)))
	})
	for _, p := range isolating {
		e.recordDecision(e.subjectRegion(p, e.version), Cause{Tier: p.Tier.String(), IsolatedBy: p.Key().String()}, p.Namespace)
	}
	e.evaluateTier(tiers[policy.Baseline])
	e.recordDecision(fullRegion, Cause{Allowed: true}, "")
	return e.outcomes
}

// evaluateTier applies the rules of one tier's policies, in order, to the undecided connections.
func (e *symbolicEvaluation) evaluateTier(tier []policy.Policy) {
	passed := emptyRegion
	for _, p := range tier {
		for n, rule := range *p.RulesFor(e.direction) {
			cause := Cause{Allowed: rule.Action == policy.Accept, Tier: p.Tier.String(), Policy: p.Key(), Rule: n}
			for _, matched := range e.matchRegions(p, rule, e.direction, e.version) {
				if rule.Action == policy.Pass {
					passed = e.or(passed, e.takeUndecided(matched))
				} else {
					e.recordDecision(matched, cause, p.Namespace)
				}
			}
		}
	}
	e.undecided = e.or(e.undecided, passed)
}

// takeUndecided removes r from the undecided connections and returns the part that it removed.
func (e *symbolicEvaluation) takeUndecided(r region) region {
	taken := e.and(e.undecided, r)
	e.undecided = e.minus(e.undecided, r)
	return taken
}

// recordDecision records c as the cause for the connections in r that are still undecided.
func (e *symbolicEvaluation) recordDecision(r region, c Cause, namespace string) {
	if taken := e.takeUndecided(r); taken != emptyRegion {
		e.outcomes = append(e.outcomes, causeRegion{c, taken, r, namespace})
	}
}

// flippedOutcomes returns the subsets of outcomes whose verdict is the opposite in the other cluster version. others
// holds the outcomes of that other version.
func (s *connectionSpace) flippedOutcomes(outcomes, others []causeRegion) (out []causeRegion) {
	denied := emptyRegion
	for _, o := range others {
		if !o.cause.Allowed {
			denied = s.or(denied, o.region)
		}
	}
	for _, o := range outcomes {
		if o.cause.Allowed {
			o.region = s.and(o.region, denied)
		} else {
			o.region = s.minus(o.region, denied)
		}
		if o.region != emptyRegion {
			out = append(out, o)
		}
	}
	return out
}

// changeLines returns one line for each pair of overlapping outcomes with opposite verdicts.
func (s *connectionSpace) changeLines(d policy.Direction, before, after []causeRegion) (out []SelectorLine) {
	for _, a := range before {
		for _, b := range after {
			if a.cause.Allowed == b.cause.Allowed || a.namespace != b.namespace && a.namespace != "" && b.namespace != "" {
				continue
			}
			if r := s.and(a.region, b.region); s.overStepLimit() {
				return nil
			} else if s.isPossible(r) {
				out = append(out, s.describe(r, DecisionChange{d, a.cause, b.cause}))
			}
		}
	}
	return out
}
