package lint

import (
	"fmt"
	"maps"
	"slices"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// checkSplitPeers finds a namespaceSelector and a podSelector that are two peers, although they are meant as one.
func (l *linter) checkSplitPeers(p policy.Policy) {
	if p.Tier != policy.NetworkPolicy {
		return
	}
	for r := range eachRule(p) {
		for i, peer := range r.Peers {
			evidence, other := l.splitPeerEvidence(r, i)
			if evidence == "" {
				continue
			}
			joined := r.Rule
			joined.Peers = slices.Clone(r.Peers)
			joined.Peers[other].Pods = peer.Pods
			if l.isNeeded(r, joined, l.selectedPods(p)) {
				continue
			}
			l.add(Finding{
				Code: SplitPeer, Location: l.locate(p, r.peerField(i)), key: rulePeerKey{direction: r.direction, pods: keyOfSelector(peer.Pods)},
				Message: fmt.Sprintf("has the podSelector %s as a peer of its own, so the namespaceSelector beside it allows all pods; %s", peer.Pods, evidence),
				Advice:  "remove the dash between the two selectors if one pod must match both",
			})
		}
	}
}

// splitPeerEvidence describes the evidence that peer i of a rule belongs to the namespaceSelector beside it, or returns
// "". It also returns the index of that other peer.
func (l *linter) splitPeerEvidence(r rule, i int) (evidence string, index int) {
	peer, namespace := r.Peers[i], r.policy.Namespace
	if !peer.OwnNamespace || !requiresPodLabel(peer) || misspelledKey(peer) != "" || l.selectsPod(scopeOf(r.policy, peer)) {
		return "", 0
	}
	dnsServer, _ := l.dnsServer()
	for j, other := range r.Peers {
		if isAdjacent := j == i-1 || j == i+1; !isAdjacent || !other.SelectsPods() || other.OwnNamespace || !other.Pods.Empty() {
			continue
		}
		other.Pods = peer.Pods
		joined := scopeOf(r.policy, other)
		matches := append(l.selectedPods(joined), filter([]pod{dnsServer}, func(p pod) bool { return p.isSelectedBy(joined) })...)
		if len(matches) > 0 {
			return fmt.Sprintf("it matches no pod in namespace %s, but would match %s", namespace, matches[0]), j
		}
		namespaces := l.namespacesOf(joined)
		isOutsideInput := len(namespaces) == 0 || !slices.ContainsFunc(namespaces, l.hasAllPods)
		// A group of namespaces, such as a team's, is often meant as a whole.
		isGroup := !other.Namespaces.Empty() && !selectsByName(other.Namespaces)
		if l.hasAllPods(namespace) && isOutsideInput && !isGroup && !maySelectOtherPods(r.policy, withRequired(nil, peer.Pods)) {
			return "it matches no pod in namespace " + namespace, j
		}
	}
	return "", 0
}

// checkNamespaceSpelling finds a policy or a peer for a namespace that differs by a typo from one that the input has.
func (l *linter) checkNamespaceSpelling(p policy.Policy) {
	if p.Tier == policy.NetworkPolicy && !l.namespaceExists(p.Namespace) {
		l.checkOwnNamespace(p)
	}
	for r := range eachRule(p) {
		for i, peer := range r.Peers {
			wanted, exact := exactLabels(peer.Namespaces)
			if p.Tier != policy.NetworkPolicy || peer.OwnNamespace || !exact || l.mentionsAny(l.namespacesOf(scopeOf(p, peer))) {
				continue
			}
			if name, intended := l.similarNamespace(wanted); intended != nil && !l.hasPeerFor(r, name) {
				l.add(Finding{
					Code: MisspelledNamespace, Location: l.locate(p, r.peerField(i)+".namespaceSelector"), key: wanted.String(),
					Message: fmt.Sprintf("selects namespaces with %s, which no namespace of the input has; %s has %s", wanted, name, intended),
					Advice:  "correct the label if it is meant for that namespace",
				})
			}
		}
	}
}

// checkOwnNamespace reports the only policy of a namespace that the input lacks, if that name seems misspelled.
func (l *linter) checkOwnNamespace(p policy.Policy) {
	if _, isUnprotected := l.openMatchInOtherNamespace(p); isUnprotected || len(l.policies[p.Namespace]) > 1 || p.Namespace == "default" {
		return
	}
	if name, intended := l.similarNamespace(labels.Set{identity.NameLabel: p.Namespace}); intended.Has(identity.NameLabel) && name != p.Namespace {
		l.add(Finding{
			Code: MisspelledNamespace, Location: l.locate(p, "metadata.namespace"), Advice: "correct the name if the policy is meant for that namespace",
			Message: "is the only object of its namespace, whose name resembles " + name,
		})
	}
}

// mentionsAny reports whether an object of the input belongs to one of the namespaces.
func (l *linter) mentionsAny(namespaces []string) bool {
	return slices.ContainsFunc(namespaces, func(name string) bool {
		return name == dnsNamespace || l.namespaceExists(name) || len(l.policies[name]) > 0
	})
}

// similarNamespace returns a namespace with labels that differ from the wanted ones only by typos, and those labels.
func (l *linter) similarNamespace(wanted labels.Set) (name string, intended labels.Set) {
	for _, name := range append(filter(l.namespaceNames, l.namespaceExists), dnsNamespace) {
		all, _ := l.labelsOf(name)
		intended := correctedLabels(wanted, all)
		// An equal value under an unrelated key, such as "enabled", is no typo.
		isUnrelated := func(key string) bool {
			return !slices.ContainsFunc(slices.Collect(maps.Keys(intended)), func(other string) bool { return isTypo(key, other) })
		}
		if intended != nil && !slices.ContainsFunc(slices.Collect(maps.Keys(wanted)), isUnrelated) {
			return name, intended
		}
	}
	return "", nil
}

// hasPeerFor reports whether a rule names a namespace. A similar name in the same rule is then another namespace.
func (l *linter) hasPeerFor(r rule, namespace string) bool {
	return slices.ContainsFunc(r.Peers, func(peer policy.Peer) bool {
		return len(withRequired(nil, peer.Namespaces)) > 0 && slices.Contains(l.namespacesOf(scopeOf(r.policy, peer)), namespace)
	})
}
