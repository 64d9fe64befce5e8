package diff

import (
	"maps"
	"slices"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// A ClusterNetworkPolicy's peer in the subject's namespace relates the two ends of a connection, also in namespaces
// whose names are unknown. The variable varSameNamespace holds that relation. It is not independent of the variables of
// the two namespaces, so this file excludes the combinations that cannot occur.

// comparesNamespaces reports whether p is a ClusterNetworkPolicy with a peer in the subject's namespace.
func comparesNamespaces(p policy.Policy) bool {
	return p.HasSameNamespacePeer(policy.Ingress) || p.HasSameNamespacePeer(policy.Egress)
}

// whereSameNamespace returns the connections whose two pods are in one namespace.
func (s *connectionSpace) whereSameNamespace() region {
	return s.where(varSameNamespace, singleValueSpan(1))
}

// relateNamespaces sets s.possibleNames and s.possibleLabels.
func (s *connectionSpace) relateNamespaces(clusters [numVersions]policy.Cluster) {
	s.possibleNames, s.possibleLabels = fullRegion, fullRegion
	policies := slices.Concat(clusters[0].Policies, clusters[1].Policies)
	if !slices.ContainsFunc(policies, comparesNamespaces) {
		return
	}
	ofSubjects, ofPeers := valuesByKey{}, valuesByKey{}
	var names []string
	for _, p := range policies {
		ofSubjects.add(p.Namespaces)
		for _, peer := range p.AllPeers() {
			ofPeers.add(peer.Namespaces)
		}
		names = append(names, p.Namespace)
	}
	for _, ns := range slices.Concat(clusters[0].Namespaces, clusters[1].Namespaces) {
		names = append(names, ns.Name)
	}
	otherPod := s.where(varPeerType, singleValueSpan(peerOtherPod))
	inside, across := s.and(otherPod, s.whereSameNamespace()), s.minus(otherPod, s.whereSameNamespace())

	equal, different := s.compareLabel(identity.NameLabel, slices.Concat(names, ofSubjects[identity.NameLabel], ofPeers[identity.NameLabel]))
	s.possibleNames = s.minus(fullRegion, s.or(s.and(inside, different), s.and(across, equal)))
	for _, key := range slices.Sorted(maps.Keys(ofSubjects)) {
		if values, isOfBoth := ofPeers[key]; isOfBoth && key != identity.NameLabel {
			_, different := s.compareLabel(key, slices.Concat(values, ofSubjects[key], []string{s.labelValues.texts[labelUnset]}))
			s.possibleLabels = s.minus(s.possibleLabels, s.and(inside, different))
		}
	}
}

// valuesByKey holds the label values that selectors mention.
type valuesByKey map[string][]string

func (v valuesByKey) add(selector labels.Selector) {
	if selector == nil {
		return
	}
	requirements, _ := selector.Requirements()
	for _, r := range requirements {
		v[r.Key()] = append(v[r.Key()], r.ValuesUnsorted()...)
	}
}

// compareLabel returns the connections in which a label of the two namespaces is known to be equal, and known to be
// different. It is neither if both namespaces have other values than the given ones.
func (s *connectionSpace) compareLabel(key string, values []string) (equal, different region) {
	offset := diagramVar(s.labelKeys.intern(key))
	subject, peer := varSubjectNamespace+offset, varPeerNamespace+offset
	var numbers []uint32
	for _, text := range values {
		numbers = append(numbers, s.labelValues.intern(text))
	}
	slices.Sort(numbers)
	// A union of one region for each value would take quadratic time.
	var edges []diagramEdge
	for _, n := range slices.Compact(numbers) {
		edges = appendEdge(appendEdge(edges, n, emptyRegion), n+1, s.where(peer, singleValueSpan(n)))
	}
	equal = s.intern(subject, appendEdge(edges, endOfValues, emptyRegion))
	return equal, s.minus(s.or(s.whereValueIn(subject, values...), s.whereValueIn(peer, values...)), equal)
}

// isPossible reports whether r has a connection that can occur.
func (s *connectionSpace) isPossible(r region) bool { return s.and(r, s.possibleLabels) != emptyRegion }

// describePeerPods is like describePods, but says how the peers' namespaces relate to the subject's, unless all peers
// are in one namespace.
func (d *regionDescriber) describePeerPods() (string, podFilter) {
	_, isOneNamespace := d.onlyValue(varPeerNamespace)
	if isOneNamespace || d.valuesByVar[varSameNamespace] == nil {
		return d.describePods(varPeerNamespace, varPeerLabels)
	}
	in := "other namespaces"
	if d.includeVar(varSameNamespace).contains(1) {
		in = "the same namespace"
	}
	isImplied := func(v diagramVar) bool { return !d.isPossible(d.minus(d.covered, d.where(v, d.valuesByVar[v]...))) }
	if requirements := d.formatRequirements(slices.DeleteFunc(d.constrainedVars(varPeerNamespace), isImplied)); requirements != nil {
		in = describeSelection(in, requirements)
	}
	return describeSelection("pods", d.formatRequirements(d.constrainedVars(varPeerLabels))) + " in " + in, podFilter{}
}
