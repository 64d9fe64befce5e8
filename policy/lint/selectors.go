package lint

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// checkSelectors finds the selectors of a NetworkPolicy that match nothing.
func (l *linter) checkSelectors(p policy.Policy) {
	if p.Tier != policy.NetworkPolicy {
		return
	}
	if l.ChartNamespaces[p.Namespace] {
		l.lacksPods[p.Namespace] = true
	}
	if intended := l.checkPodSelector(p, p, "spec.podSelector", rulesOf(p, policy.Ingress)); intended != nil {
		p.Subject = intended
		l.fixes.add(p)
	}
	for r := range eachRule(p) {
		var inbound policy.Rules
		if r.direction == policy.Egress {
			inbound = policy.Rules{r.Rule}
		}
		for i, peer := range r.Peers {
			if !peer.SelectsPods() || misspelledKey(peer) != "" || l.hasAlternative(r, peer) {
				continue
			}
			if intended := l.checkNamespaceSelector(p, peer, r.peerField(i)+".namespaceSelector"); intended != nil {
				peer.Namespaces = intended
			} else if intended := l.checkCopiedLabels(p, peer, r.peerField(i)+".podSelector"); intended != nil {
				peer.Pods = intended
			} else if peer.Pods = l.checkPodSelector(p, scopeOf(p, peer), r.peerField(i)+".podSelector", inbound); peer.Pods == nil {
				continue
			}
			l.assumeFixed(p, r.direction, policy.Rule{Peers: []policy.Peer{peer}, Ports: portsOf(r.Rule)})
		}
	}
}

// hasAlternative reports whether a peer that matches nothing is another spelling of a peer of the rule that matches.
func (l *linter) hasAlternative(r rule, peer policy.Peer) bool {
	return slices.ContainsFunc(r.Peers, func(other policy.Peer) bool {
		isAlike := requiredValues(other.Namespaces) == requiredValues(peer.Namespaces) && requiredValues(other.Pods) == requiredValues(peer.Pods)
		return isAlike && !isSamePodPeer(other, peer) && len(l.possiblePods(scopeOf(r.policy, other))) > 0
	})
}

// isSamePodPeer reports whether two peers select pods, and do so with the same selectors.
func isSamePodPeer(a, b policy.Peer) bool {
	hasSameNamespaces := a.OwnNamespace == b.OwnNamespace && keyOfSelector(a.Namespaces) == keyOfSelector(b.Namespaces)
	return a.SelectsPods() && b.SelectsPods() && hasSameNamespaces && keyOfSelector(a.Pods) == keyOfSelector(b.Pods)
}

// checkCopiedLabels finds a peer for DNS servers, an ingress controller or the pods of another namespace that also
// requires the policy's own labels. It returns the selector without those labels.
func (l *linter) checkCopiedLabels(p policy.Policy, peer policy.Peer, field string) labels.Selector {
	wanted, exact := exactLabels(peer.Pods)
	intended, own := maps.Clone(wanted), l.Policies[p.Key()].Labels
	maps.DeleteFunc(intended, func(key, value string) bool {
		return own[key] == value && !slices.Contains([]string{"controller", "Helm"}, value) && !proxyWords.occursIn(value)
	})
	if !exact || peer.OwnNamespace || len(intended) == len(wanted) || len(intended) == 0 || l.selectsPod(scopeOf(p, peer)) {
		return nil
	}
	corrected := peer
	corrected.Pods = intended.AsSelector()
	isIntended := func(other pod) bool {
		isCopied := func(key string) bool { return wanted.Has(key) && !intended.Has(key) }
		return !slices.ContainsFunc(slices.Collect(maps.Keys(other.Labels)), isCopied) && l.hasAllPodsWith(other.Namespace, wanted)
	}
	isForAddOn := usualDNSLabels().AsSelector().Matches(intended) || hasValue(controllerWords, withRequired(nil, peer.Namespaces), intended)
	isForOtherNamespace := selectsByName(peer.Namespaces) && !slices.Contains(l.namespacesOf(scopeOf(p, peer)), p.Namespace)
	if !isForAddOn && !(isForOtherNamespace && slices.ContainsFunc(l.selectedPods(scopeOf(p, corrected)), isIntended)) {
		return nil
	}
	key := copiedLabelsKey{p.Namespace, intended.String()}
	l.add(Finding{
		Code: SelectorMatchesNone, Location: l.locate(p, field), key: key, cause: key,
		Message: fmt.Sprintf("selects %s only together with the policy's own labels", intended),
		Edits:   []Edit{l.edit(p, Replace, field, selectorFields(intended))},
		Advice:  "if a kustomization adds those labels, use labels with includeTemplates there, instead of commonLabels or includeSelectors",
	})
	return intended.AsSelector()
}

// checkPodSelector checks the pod selector of scope, which is a field of p. inbound holds the rules in which the
// selected pods are the servers. It returns the selector that later checks should assume instead, if any.
func (l *linter) checkPodSelector(p, scope policy.Policy, field string, inbound policy.Rules) labels.Selector {
	namespaces := l.namespacesOf(scope)
	if len(namespaces) != 1 || selectsAllNamespaces(scope) || l.selectsPod(scope) {
		return nil
	}
	namespace := namespaces[0]
	markUnknown := func() { l.addUnknownPods(p, field, namespace, scope.Subject) }
	wanted, exact := exactLabels(scope.Subject)
	if hasInjectedLabel(wanted) {
		markUnknown()
		maps.DeleteFunc(wanted, func(key, _ string) bool { return injectedLabel.MatchString(key) })
		return wanted.AsSelector()
	}
	if !l.hasAllPodsWith(namespace, wanted) {
		markUnknown()
		return nil
	}
	if len(wanted) == 0 || len(l.Policies[p.Key()].NullLabels) > 0 {
		if !l.hasAllPods(namespace) {
			markUnknown()
		}
		return nil
	}
	f := Finding{
		Code: SelectorMatchesNone, Location: l.locate(p, field), key: unmatchedSelectorKey{namespace, scope.Subject.String()},
		Message: fmt.Sprintf("selects %s, which matches no pod in namespace %s", scope.Subject, namespace),
	}
	f.cause = f.key
	likelihoodOf := func(candidate pod) likelihood { return l.likelihoodOf(candidate, wanted, inbound) }
	similar := filter(l.pods[namespace], func(candidate pod) bool {
		return exact && correctedLabels(wanted, candidate.Labels) != nil && likelihoodOf(candidate) != contradicted
	})
	if len(similar) == 0 {
		// Without a workload that it may mean, the selector is unused, or is for pods that are started by hand.
		similar = filter(l.pods[namespace], func(candidate pod) bool {
			return resembles(wanted, candidate) && likelihoodOf(candidate) != contradicted
		})
		if _, isDefinedHere := l.namespaces[namespace]; !isDefinedHere || maySelectOtherPods(scope, wanted) || similar == nil {
			markUnknown()
			return nil
		}
		f.Advice = fmt.Sprintf("correct the labels if they are meant for %s", similar[0])
		l.add(f)
		return nil
	}
	best := slices.MaxFunc(similar, func(a, b pod) int { return cmp.Compare(likelihoodOf(a), likelihoodOf(b)) })
	intended := correctedLabels(wanted, best.Labels)
	f.Message += fmt.Sprintf("; %s has %s", best, intended)
	f.Advice = fmt.Sprintf("correct the labels if they are meant for %s, and not for pods that are installed separately", best)
	if likelihoodOf(best) == confirmed {
		f.Edits, f.Advice = []Edit{l.edit(p, Replace, field, selectorFields(intended))}, isolationAdvice(p, field, best)
	}
	l.add(f)
	return intended.AsSelector()
}

// addUnknownPods records that the selector in a field of p may be for pods that the input lacks.
func (l *linter) addUnknownPods(p policy.Policy, field, namespace string, selector labels.Selector) {
	l.report.unmatchedSelectors[selector.String()] = true
	if field == "spec.podSelector" && len(l.pods[namespace]) > 0 {
		l.addUnknown("policies that select no pod in the input:", p.Key().String())
	} else if namespace != dnsNamespace { // every input lacks the system's pods
		l.lacksPods[namespace] = true
	}
}

// isolationAdvice returns a caution if a field of p would isolate a workload by selecting it, or "".
func isolationAdvice(p policy.Policy, field string, workload pod) string {
	wouldIsolate := func(d policy.Direction) bool {
		return p.RulesFor(d) != nil && len(connectionSide{direction: d, subject: workload}.isolating()) == 0
	}
	isolatesAnew := wouldIsolate(policy.Ingress) || wouldIsolate(policy.Egress)
	if field == "spec.podSelector" && isolatesAnew {
		return "check the rules first, because the pods then lose the traffic that no rule allows"
	}
	return ""
}

// resembles reports whether a workload's name ends in one of the wanted values, and none of its labels contradicts the
// others.
func resembles(wanted labels.Set, p pod) (hasName bool) {
	for key, value := range wanted {
		if strings.HasSuffix("-"+p.workload.Object.Name, "-"+value) {
			hasName = true
		} else if have, ok := p.Labels[key]; ok && have != value {
			return false
		}
	}
	return hasName
}

// maySelectOtherPods reports whether scope, which requires the given pod labels, may be meant for other pods than those
// that represent a namespace's workloads.
func maySelectOtherPods(scope policy.Policy, wanted labels.Set) bool {
	isOptIn := slices.Contains(slices.Collect(maps.Values(wanted)), "true") // such as redis-client=true
	isOneReplica := len(identity.WorkloadLabels(wanted)) < len(wanted)
	spansNamespaces := scope.Namespaces != nil && !selectsByName(scope.Namespaces)
	return isOptIn || isOneReplica || spansNamespaces || hasInjectedLabel(wanted)
}

func hasInjectedLabel(wanted labels.Set) bool {
	return slices.ContainsFunc(slices.Collect(maps.Keys(wanted)), injectedLabel.MatchString)
}

func selectsByName(namespaces labels.Selector) bool {
	return slices.ContainsFunc(requirements(namespaces), func(r labels.Requirement) bool { return strings.Contains(r.Key(), "name") })
}

// checkNamespaceSelector finds a selector that has a Namespace's name in a label which that Namespace lacks. It returns
// the selector that it suggests.
func (l *linter) checkNamespaceSelector(p policy.Policy, peer policy.Peer, field string) labels.Selector {
	wanted, exact := exactLabels(peer.Namespaces)
	if !exact || len(wanted) != 1 || len(l.namespacesOf(scopeOf(p, peer))) > 0 {
		return nil
	}
	name := slices.Collect(maps.Values(wanted))[0]
	mayBeTeam := name == p.Namespace && !selectsByName(peer.Namespaces)
	if _, known := l.namespaces[name]; !known || mayBeTeam {
		l.addUnknown("whether a namespace has the label", wanted.String())
		return nil
	}
	intended := labels.Set{identity.NameLabel: name}
	f := Finding{
		Code: SelectorMatchesNone, Location: l.locate(p, field), key: wanted.String(),
		Message: fmt.Sprintf("selects namespaces with %s, but Namespace %s lacks that label", wanted, name),
	}
	// Namespaces outside the files may share a label such as environment=prod.
	if f.File == "" || selectsByName(peer.Namespaces) {
		f.Edits = []Edit{l.edit(p, Replace, field, selectorFields(intended))}
	} else {
		f.Advice = fmt.Sprintf("give the Namespace that label, or select %s if no other namespace has the label", intended)
	}
	l.add(f)
	return intended.AsSelector()
}

// correctedLabels returns the labels of have that wanted seems to mean, or nil. Each wanted label needs a counterpart
// with the same key and nearly the same value, or with the same value under another key.
func correctedLabels(wanted, have labels.Set) labels.Set {
	intended := labels.Set{}
	for key, value := range wanted {
		if have.Has(key) {
			if !isTypo(value, have[key]) {
				return nil
			}
			intended[key] = have[key]
			continue
		}
		keys := slices.Sorted(maps.Keys(have))
		i := slices.IndexFunc(keys, func(other string) bool {
			isUnrelatedFlag := value == "true" && !isTypo(key, other)
			return have[other] == value && !isUnrelatedFlag
		})
		if i < 0 {
			return nil
		}
		intended[keys[i]] = have[keys[i]]
	}
	return intended
}

// isTypo reports whether two words differ at most in case, and in one letter or the order of two adjacent letters.
// Words that differ in a digit, or in a suffix such as -a, are names of different things.
func isTypo(a, b string) bool {
	a, b = strings.ToLower(a), strings.ToLower(b)
	if min(len(a), len(b)) < 3 || a[len(a)-2] == '-' {
		return a == b
	}
	for a != "" && b != "" && a[0] == b[0] {
		a, b = a[1:], b[1:]
	}
	for a != "" && b != "" && a[len(a)-1] == b[len(b)-1] {
		a, b = a[:len(a)-1], b[:len(b)-1]
	}
	isSwap := len(a) == 2 && b == a[1:]+a[:1]
	isOneEdit := isSwap || max(len(a), len(b)) <= 1
	return isOneEdit && !strings.ContainsAny(a+b, "0123456789")
}
