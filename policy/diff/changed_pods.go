package diff

import (
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// changedPod is a pod that is new, or whose labels or named ports change. It may gain or lose connections to pods that
// are not in the input, even if no policy changes.
type changedPod struct {
	workload string
	versions [numVersions]*identity.Pod // the first is nil for a new workload
}

// fixedEnd sets one end of all connections to a changedPod.
type fixedEnd struct {
	changedPod
	labelVars diagramVar // varSubjectLabels or varPeerLabels
}

// changedPods returns one pod for each workload whose change a policy can distinguish.
func (d *differ) changedPods() (out []changedPod) {
	visibleState := func(p *identity.Pod) (state string) {
		if p == nil {
			return "absent"
		}
		for _, sn := range d.snapshots {
			for _, key := range sn.refs.labelKeys {
				if value, has := p.Labels[key]; has {
					state += key + "=" + value + "\n"
				}
			}
			state += sn.refs.namedPortsKey(p)
		}
		return state
	}
	seen := map[[3]string]bool{}
	for _, e := range d.endpoints {
		if e.Sort != Pod {
			continue
		}
		before, after := visibleState(e.pods[0]), visibleState(e.pods[1])
		if key := [3]string{workloadOf(e), before, after}; before != after && !seen[key] {
			seen[key] = true
			out = append(out, changedPod{workloadOf(e), e.pods})
		}
	}
	return out
}

// changedPodLines compares the connections in scope between p and all pods that could exist.
func (s *connectionSpace) changedPodLines(clusters [numVersions]policy.Cluster, p changedPod, scope region) (lines []SelectorLine) {
	defer func() { s.fixed = nil }()
	pod := p.versions[1]
	filter := podFilter{namespace: pod.Namespace, labels: pod.Labels, isOneWorkload: true}
	if p.versions[0] != nil {
		s.fixed = &fixedEnd{p, varPeerLabels}
		for _, l := range s.compareDecisions(clusters, s.and(scope, s.wherePeerIs(pod))) {
			l.Peers, l.peerFilter = []string{p.workload}, filter
			lines = append(lines, l)
		}
	}
	for v, c := range clusters {
		clusters[v].Policies = slices.DeleteFunc(slices.Clone(c.Policies), func(q policy.Policy) bool {
			return q.Tier == policy.NetworkPolicy && q.Namespace != pod.Namespace
		})
	}
	s.fixed = &fixedEnd{p, varSubjectLabels}
	asSubject := s.and(s.whereValueIn(varSubjectNamespace, pod.Namespace), s.where(varPeerType, span{0, peerSamePod}))
	compare := s.compareDecisions
	if p.versions[0] == nil {
		compare = s.newWorkloadLines
	}
	for _, l := range compare(clusters, s.and(scope, asSubject)) {
		l.Subject, l.subjectFilter = p.workload, filter
		lines = append(lines, l)
	}
	return lines
}

// newWorkloadLines returns the connections in scope that a rule allows after the change.
func (s *connectionSpace) newWorkloadLines(clusters [numVersions]policy.Cluster, scope region) (lines []SelectorLine) {
	for _, d := range []policy.Direction{policy.Ingress, policy.Egress} {
		e := symbolicEvaluation{connectionSpace: s, version: 1, direction: d, undecided: scope}
		byRule := slices.DeleteFunc(e.run(clusters[1].Policies), func(o causeRegion) bool { return o.cause.Policy == policy.Name{} })
		lines = append(lines, s.changeLines(d, []causeRegion{{cause: Cause{Absent: true}, region: scope}}, byRule)...)
	}
	return lines
}

// wherePeerIs returns the connections whose peer is another pod with the namespace and an IP of p.
func (s *connectionSpace) wherePeerIs(p *identity.Pod) region {
	networks := emptyRegion
	for _, a := range p.Addresses {
		narrowest := Result{Ends: s.networks}.Outside(a)
		networks = s.or(networks, s.where(varPeerNetwork, indexSpansOfMatches(s.networks, func(e *End) bool { return e == narrowest })...))
	}
	return s.and(networks, s.and(s.where(varPeerType, singleValueSpan(peerOtherPod)), s.whereValueIn(varPeerNamespace, p.Namespace)))
}

// fixedPod returns the pod to which the given group of label variables is set, or nil.
func (s *connectionSpace) fixedPod(labelVars diagramVar, version int) *identity.Pod {
	if s.fixed == nil || s.fixed.labelVars != labelVars {
		return nil
	}
	return s.fixed.versions[version]
}

// resolveNamedPorts replaces the named ports with their numbers if the destination is a fixed pod.
func (s *connectionSpace) resolveNamedPorts(ports []policy.Port, d policy.Direction, version int) (out []policy.Port) {
	destination := s.fixedPod(varSubjectLabels, version)
	if d == policy.Egress {
		destination = s.fixedPod(varPeerLabels, version)
	}
	for _, p := range ports {
		if p.Name == "" || destination == nil {
			out = append(out, p)
			continue
		}
		for _, number := range identity.PortNumbers(destination.Ports, p.Protocol, p.Name) {
			out = append(out, policy.Port{Protocol: p.Protocol, First: number, Last: number})
		}
	}
	return out
}
