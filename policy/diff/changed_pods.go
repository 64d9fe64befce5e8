package diff

import (
	"slices"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/labelindex"
)

// changedPod is a pod that is new, or whose labels or named ports change. It may gain or lose connections to pods that
// are not in the input, even if no policy changes.
type changedPod struct {
	workload string
	versions [numVersions]*identity.Pod // the first is nil for a new workload
}

// fixedEndpoint sets one end of all connections to a changedPod.
type fixedEndpoint struct {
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
		if e.Type != Pod {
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

func (p changedPod) filter() podFilter {
	return podFilter{namespace: p.versions[1].Namespace, labels: p.versions[1].Labels, isOneWorkload: true}
}

// differsAsPeerOf reports whether a rule of q may match the two versions of p differently.
func (p changedPod) differsAsPeerOf(q policy.Policy) bool {
	before, after := p.versions[0], p.versions[1]
	selectsOneVersion := func(peer policy.Peer) bool {
		inOtherNamespace := peer.OwnNamespace && !mayApplyIn(q, after.Namespace)
		if peer.Pods == nil || inOtherNamespace {
			return false
		}
		return peer.Pods.Matches(labels.Set(before.Labels)) != peer.Pods.Matches(labels.Set(after.Labels))
	}
	isRenumbered := func(port policy.Port) bool {
		return !slices.Equal(identity.PortNumbers(before.Ports, port.Protocol, port.Name), identity.PortNumbers(after.Ports, port.Protocol, port.Name))
	}
	if slices.ContainsFunc(q.AllPeers(), selectsOneVersion) {
		return true
	}
	return q.Egress != nil && slices.ContainsFunc(*q.Egress, func(r policy.Rule) bool { return slices.ContainsFunc(r.Ports, isRenumbered) })
}

// indexByPeer returns a function that finds a superset of the policies for which a pod's differsAsPeerOf is true.
func indexByPeer(policies []policy.Policy) func(changedPod) []policy.Policy {
	x := labelindex.Selectors{}
	for i, q := range policies {
		for _, rule := range q.AllRules() {
			if slices.ContainsFunc(rule.Ports, func(port policy.Port) bool { return port.Name != "" }) {
				x.Add(i, "", labels.Everything())
			}
			for _, peer := range rule.Peers {
				if peer.Pods != nil && !peer.Pods.Empty() {
					x.Add(i, "", peer.Pods)
				}
			}
		}
	}
	return func(p changedPod) (candidates []policy.Policy) {
		var indexes []int
		for _, pod := range p.versions {
			if pod != nil {
				indexes = append(indexes, x.Candidates("", pod.Labels)...)
			}
		}
		for _, i := range slices.Compact(sortInPlace(indexes)) {
			candidates = append(candidates, policies[i])
		}
		return candidates
	}
}

// withPolicies returns the clusters with only the policies that keep accepts.
func withPolicies(clusters [numVersions]policy.Cluster, keep func(q policy.Policy, version int) bool) [numVersions]policy.Cluster {
	for v, c := range clusters {
		clusters[v].Policies = nil
		for _, q := range c.Policies {
			if keep(q, v) {
				clusters[v].Policies = append(clusters[v].Policies, q)
			}
		}
	}
	return clusters
}

// mayApplyIn reports whether q is not a NetworkPolicy of another namespace.
func mayApplyIn(q policy.Policy, namespace string) bool {
	return q.Tier != policy.NetworkPolicy || q.Namespace == namespace
}

// linesAsPeer compares the decisions in scope that all pods that could exist make about p. It covers only the
// subjects of the candidates that distinguish the versions of p, because p's change does not affect other pods.
func (s *connectionSpace) linesAsPeer(clusters [numVersions]policy.Cluster, candidates [numVersions][]policy.Policy, p changedPod, scope region) []SelectorLine {
	subjects, namespaces := emptyRegion, map[string]bool{}
	for v, policies := range candidates {
		for _, q := range policies {
			if p.differsAsPeerOf(q) {
				subjects = s.or(subjects, s.subjectRegion(q, v))
				namespaces[q.Namespace] = true
			}
		}
	}
	if subjects == emptyRegion {
		return nil
	}
	clusterWide := namespaces[""]
	clusters = withPolicies(clusters, func(q policy.Policy, v int) bool {
		mayOverlap := clusterWide || q.Tier != policy.NetworkPolicy || namespaces[q.Namespace]
		return mayOverlap && s.and(s.subjectRegion(q, v), subjects) != emptyRegion
	})
	return s.compareWithFixedPeer(clusters, p, s.and(subjects, scope))
}

// compareWithFixedPeer returns the changes among the connections in scope whose peer is p.
func (s *connectionSpace) compareWithFixedPeer(clusters [numVersions]policy.Cluster, p changedPod, scope region) []SelectorLine {
	s.fixed = &fixedEndpoint{p, varPeerLabels}
	defer func() { s.fixed = nil }()
	lines := s.compareDecisions(clusters, s.and(scope, s.wherePeerIs(p.versions[1])))
	for i := range lines {
		lines[i].Peers, lines[i].peerFilter = []string{p.workload}, p.filter()
	}
	return lines
}

// policiesWithoutPods returns the policies that select no pod of c. No Line shows what their rules allow.
func policiesWithoutPods(c policy.Cluster) (all []policy.Policy) {
	for i, selectsPod := range labelindex.SelectAny(c) {
		if !selectsPod {
			all = append(all, c.Policies[i])
		}
	}
	return all
}

// linesAsNewPeer returns the access that the labels of the new workload p give it to the subjects of the candidates.
func (s *connectionSpace) linesAsNewPeer(after policy.Cluster, candidates []policy.Policy, p changedPod, scope region) (lines []SelectorLine) {
	unlabeled := *p.versions[1]
	unlabeled.Labels = nil
	p.versions[0] = &unlabeled
	for _, l := range s.linesAsPeer([numVersions]policy.Cluster{after, after}, [numVersions][]policy.Policy{nil, candidates}, p, scope) {
		if l.New.Allowed {
			l.Old = Cause{Absent: true}
			lines = append(lines, l)
		}
	}
	return lines
}

// linesAsSubject compares the decisions in scope that p makes about all pods that could exist.
func (s *connectionSpace) linesAsSubject(clusters [numVersions]policy.Cluster, p changedPod, scope region) (lines []SelectorLine) {
	defer func() { s.fixed = nil }()
	pod := p.versions[1]
	s.fixed = &fixedEndpoint{p, varSubjectLabels}
	asSubject := s.and(s.whereValueIn(varSubjectNamespace, pod.Namespace), s.where(varPeerType, span{0, peerSamePod}))
	compare := s.compareDecisions
	if p.versions[0] == nil {
		compare = s.newWorkloadLines
	}
	clusters = withPolicies(clusters, func(q policy.Policy, v int) bool {
		return mayApplyIn(q, pod.Namespace) && s.subjectRegion(q, v) != emptyRegion
	})
	for _, l := range compare(clusters, s.and(scope, asSubject)) {
		l.Subject, l.subjectFilter = p.workload, p.filter()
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
		narrowest := Result{Endpoints: s.networks}.externalEndpoint(a)
		networks = s.or(networks, s.where(varPeerNetwork, indexSpansOfMatches(s.networks, func(e *Endpoint) bool { return e == narrowest })...))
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
