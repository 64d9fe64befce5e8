package lint

import (
	"cmp"
	"iter"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/selection"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// pod is a workload's pod, or a synthetic pod that represents pods which the input lacks. A synthetic pod has the
// labels of the selector that mentions it, and may have any other labels and ports. The zero pod represents any client
// outside the server's namespace.
type pod struct {
	identity.Pod
	workload        *Workload // nil for a synthetic pod
	host            *host     // set if the synthetic pod is for a destination outside the pod network
	namespaceLabels labels.Set
	knowsNamespace  bool            // otherwise the namespace may have more labels
	policies        []policy.Policy // the policies that certainly select the pod
	// cannotMatch, if set, reports whether a synthetic pod is known to lack the labels that a scope requires.
	cannotMatch func(scope policy.Policy) bool
	// What a fix knows about a client that is no pod.
	sourceRanges []netip.Prefix
	callsWebhook bool
}

func (l *linter) newPod(from identity.Pod, w *Workload) pod {
	p := pod{Pod: from, workload: w}
	p.namespaceLabels, p.knowsNamespace = l.labelsOf(from.Namespace)
	p.policies = filter(l.policiesByPod.matching(p), func(candidate policy.Policy) bool {
		knowsLabels := w != nil || hasAllKeys(p.Labels, candidate.Subject)
		return knowsLabels && p.isSelectedBy(candidate)
	})
	return p
}

func (l *linter) syntheticPod(namespace string, podLabels labels.Set) pod {
	return l.newPod(identity.Pod{Namespace: namespace, Labels: podLabels}, nil)
}

func (l *linter) labelsOf(namespace string) (all labels.Set, known bool) {
	ns, known := l.namespaces[namespace]
	return labels.Merge(ns.Labels, labels.Set{identity.NameLabel: namespace}), known
}

func (p pod) isSynthetic() bool   { return p.workload == nil }
func (p pod) isHostNetwork() bool { return p.workload != nil && p.workload.HostNetwork }

func (p pod) isSelectedBy(scope policy.Policy) bool {
	return scope.Selects(p.Namespace, p.namespaceLabels, labels.Set(p.Labels))
}

// rules returns the rules of all policies that select the pod.
func (p pod) rules(d policy.Direction) (all policy.Rules) {
	for _, owner := range p.policies {
		all = append(all, rulesOf(owner, d)...)
	}
	return all
}

// mayBeFromChart reports whether a pod may come from an unrendered chart, and thus have policies that the input lacks.
func (l *linter) mayBeFromChart(p pod) bool { return p.isSynthetic() && l.ChartNamespaces[p.Namespace] }

func (p pod) endpoint() Endpoint {
	if p.host != nil {
		return Endpoint{Host: p.host.name}
	}
	e := Endpoint{Namespace: p.Namespace, Labels: identity.WorkloadLabels(p.Labels)}
	if !p.isSynthetic() {
		e.Kind, e.Name = p.workload.Object.Kind, p.workload.Object.Name
	}
	return e
}

func (p pod) String() string {
	switch {
	case !p.isSynthetic():
		return p.Namespace + "/" + p.workload.Object.Name
	case len(p.Labels) == 0:
		return "namespace " + p.Namespace
	}
	return p.Namespace + "/{" + labels.Set(p.Labels).String() + "}"
}

// withAssumedLabels gives the pod the unknown labels that scope requires, and reports whether scope then selects it.
func (p pod) withAssumedLabels(scope policy.Policy) (pod, bool) {
	if p.cannotMatch != nil && p.cannotMatch(scope) {
		return p, false
	}
	if p.isSynthetic() {
		p.Labels = withRequired(p.Labels, scope.Subject)
	} else if scope.Subject == nil || !scope.Subject.Matches(labels.Set(p.Labels)) {
		return p, false // no label of the namespace can help
	}
	if !p.knowsNamespace && scope.Namespaces != nil {
		p.namespaceLabels = withRequired(p.namespaceLabels, scope.Namespaces)
	}
	return p, p.isSelectedBy(scope)
}

func requirements(s labels.Selector) labels.Requirements {
	if s == nil {
		return nil
	}
	all, _ := s.Requirements()
	return all
}

// withRequired returns known, plus a matching label for each other key that s requires.
func withRequired(known labels.Set, s labels.Selector) labels.Set {
	all := labels.Set{}
	for _, r := range requirements(s) {
		switch r.Operator() {
		case selection.Equals, selection.In:
			all[r.Key()] = slices.Min(r.ValuesUnsorted())
		case selection.Exists:
			all[r.Key()] += ""
		}
	}
	maps.Copy(all, known)
	return all
}

// requiredValues returns the label values that s requires, sorted and separated by spaces. A requirement that asks
// only for a key has the empty value.
func requiredValues(s labels.Selector) string {
	return strings.Join(slices.Sorted(maps.Values(withRequired(nil, s))), " ")
}

// exactLabels returns the labels that s requires, and whether it requires nothing else.
func exactLabels(s labels.Selector) (labels.Set, bool) {
	all := withRequired(nil, s)
	return all, s != nil && !slices.ContainsFunc(requirements(s), func(r labels.Requirement) bool {
		return !all.Has(r.Key()) || len(r.ValuesUnsorted()) != 1
	})
}

// requiresWord reports whether a peer requires a label whose value has one of the words.
func requiresWord(peer policy.Peer, words wordList) bool {
	return hasValue(words, withRequired(nil, peer.Namespaces), withRequired(nil, peer.Pods))
}

func hasValue(words wordList, namespace, pod labels.Set) bool {
	return slices.ContainsFunc(slices.AppendSeq(slices.Collect(maps.Values(namespace)), maps.Values(pod)), words.occursIn)
}

func appName(set labels.Set) string { return cmp.Or(set["app"], set["app.kubernetes.io/name"]) }

func hasAllKeys(known labels.Set, s labels.Selector) bool {
	return !slices.ContainsFunc(requirements(s), func(r labels.Requirement) bool { return !known.Has(r.Key()) })
}

// scopeOf returns a policy that selects the pods which a peer of p matches. For a ClusterNetworkPolicy, the
// caller sets p.Namespace to the subject's namespace.
func scopeOf(p policy.Policy, peer policy.Peer) policy.Policy {
	if peer.OwnNamespace {
		return policy.Policy{Namespace: p.Namespace, Subject: peer.Pods}
	}
	return policy.Policy{Tier: policy.Admin, Namespaces: peer.Namespaces, Subject: peer.Pods}
}

func selectsAllNamespaces(scope policy.Policy) bool {
	return scope.Namespaces != nil && scope.Namespaces.Empty()
}

// namespacesOf returns the namespaces that scope is known to select.
func (l *linter) namespacesOf(scope policy.Policy) []string {
	if scope.Tier == policy.NetworkPolicy {
		return []string{scope.Namespace}
	}
	if scope.Namespaces == nil {
		return nil
	}
	if scope.Namespaces.Empty() {
		return slices.Clone(l.namespaceNames)
	}
	candidates := l.namespaceNames
	if name, ok := scope.Namespaces.RequiresExactMatch(identity.NameLabel); ok {
		candidates = []string{name}
	}
	return filter(candidates, func(name string) bool {
		all, _ := l.labelsOf(name)
		return scope.Namespaces.Matches(all)
	})
}

// selectedPods returns the pods of the input that scope selects.
func (l *linter) selectedPods(scope policy.Policy) []pod {
	return slices.Collect(l.eachSelectedPod(scope))
}

func (l *linter) selectsPod(scope policy.Policy) bool {
	for range l.eachSelectedPod(scope) {
		return true
	}
	return false
}

func (l *linter) eachSelectedPod(scope policy.Policy) iter.Seq[pod] {
	return func(yield func(pod) bool) {
		if scope.Subject == nil { // a peer that is no pod
			return
		}
		for _, namespace := range l.namespacesOf(scope) {
			for _, i := range l.podsByLabel.Candidates(namespace, scope.Subject) {
				if p := l.pods[namespace][i]; p.isSelectedBy(scope) && !yield(p) {
					return
				}
			}
		}
	}
}

// possiblePods is like selectedPods, and adds a synthetic pod for each namespace in which scope may mean pods outside
// the input.
func (l *linter) possiblePods(scope policy.Policy) []pod {
	all := l.selectedPods(scope)
	if scope.Subject == nil {
		return all
	}
	if len(all) > 0 && !scope.Subject.Empty() {
		return all
	}
	if selectsAllNamespaces(scope) {
		return append(all, pod{}) // the pods may be in a namespace that the input does not mention
	}
	required, exact := exactLabels(scope.Subject)
	if !exact {
		required = nil
	}
	for _, namespace := range l.namespacesOf(scope) {
		if !l.hasAllPods(namespace) {
			all = append(all, l.syntheticPod(namespace, required))
		}
	}
	return all
}

// hasAllPods reports whether a namespace has pods in the input, and no evidence of others.
func (l *linter) hasAllPods(namespace string) bool {
	return len(l.PodGenerators[namespace]) == 0 && l.hasAllPodsWith(namespace, nil)
}

// hasAllPodsWith is like hasAllPods, but ignores the custom resources whose pods would not have the given labels.
func (l *linter) hasAllPodsWith(namespace string, podLabels labels.Set) bool {
	mayCreate := func(g PodGenerator) bool { return g.mayCreate(podLabels) }
	lacksBackends := func(s service) bool { return slices.ContainsFunc(s.backends, pod.isSynthetic) }
	return len(l.pods[namespace]) > 0 && !slices.ContainsFunc(l.PodGenerators[namespace], mayCreate) && !slices.ContainsFunc(l.services[namespace], lacksBackends)
}

// mayCreate reports whether a chart or a custom resource may create pods with the given labels.
func (g PodGenerator) mayCreate(podLabels labels.Set) bool {
	text := strings.ToLower(podLabels.String())
	areCopied := len(podLabels) > 0 && podLabels.AsSelector().Matches(g.Labels)
	return g.IsInstaller || areCopied || slices.ContainsFunc(g.LabelSubstrings, func(substring string) bool { return strings.Contains(text, substring) })
}

// service is a Service with its pods. It has a synthetic pod if its selector matches no pod of the input.
type service struct {
	Service
	backends []pod
}

func (l *linter) newService(s Service) service {
	if len(s.Selector) == 0 {
		return service{Service: s}
	}
	backends := l.selectedPods(policy.Policy{Namespace: s.Object.Namespace, Subject: labels.SelectorFromSet(s.Selector)})
	if len(backends) == 0 {
		backends = []pod{l.syntheticPod(s.Object.Namespace, s.Selector)}
	}
	return service{s, backends}
}

func (l *linter) findService(namespace, name string) (service, bool) {
	s, found := l.serviceByName[[2]string{namespace, name}]
	return s, found
}

// servicesOf returns the Services that select a pod.
func (l *linter) servicesOf(p pod) []service {
	if !p.isSynthetic() {
		return l.servicesByPod[p.workload]
	}
	return filter(l.servicesByPod[p.workload], func(s service) bool { return slices.ContainsFunc(s.backends, p.isSame) })
}

func (p pod) isSame(q pod) bool {
	return p.workload == q.workload && p.Namespace == q.Namespace && maps.Equal(p.Labels, q.Labels)
}

// filter returns the items for which keep is true.
func filter[T any](items []T, keep func(T) bool) (kept []T) {
	for _, item := range items {
		if keep(item) {
			kept = append(kept, item)
		}
	}
	return kept
}
