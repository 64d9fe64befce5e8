package lint

import (
	"fmt"
	"slices"

	"github.com/kithnet/kith/policy"
)

// checkUnprotected finds a NetworkPolicy that selects no pod, while a workload that it seems to be meant for is open.
func (l *linter) checkUnprotected(p policy.Policy) {
	if p.Tier != policy.NetworkPolicy || len(l.selected(p)) > 0 || l.maySelectMissingPods(p) {
		return
	}
	f := Finding{Code: UnprotectedWorkload, Location: l.locate(p, "spec.podSelector")}
	if l.ignores(f.Object, SelectorMatchesNone) {
		return
	}
	if meant, found := l.openNamesake(p); found {
		f.Message = fmt.Sprintf("selects no pod in namespace %s, while %s matches its selector and is not isolated", p.Namespace, meant)
		f.Advice = "put both in one namespace if the policy is meant for that workload"
		l.add(f, meant.workload.Object)
	} else if meant, port, found := l.openServer(p); found {
		f.Message = fmt.Sprintf("selects no pod, while %s serves %s and is not isolated", meant, portText(port))
		f.Advice = fmt.Sprintf("select %s if the policy is meant for that workload", l.shortLabels(meant))
		l.add(f, meant.workload.Object)
	}
}

// maySelectMissingPods reports whether its labels, a chart, an operator, a Service or an address show that p may select
// pods outside the input.
func (l *linter) maySelectMissingPods(p policy.Policy) bool {
	isForSubject := func(s service) bool {
		return slices.ContainsFunc(s.backends, func(b pod) bool { return b.isStandIn() && b.isSelectedBy(p) })
	}
	wanted := withRequired(nil, p.Subject)
	mayCreate := func(g Generator) bool { return len(wanted) == 0 || g.mayCreate(wanted) }
	return slices.ContainsFunc(l.Generators[p.Namespace], mayCreate) || slices.ContainsFunc(l.services[p.Namespace], isForSubject) ||
		maySelectOtherPods(p, wanted) || l.namesMissingService(p.Namespace, wanted)
}

// openServer returns an open workload of p's namespace that serves a port of an ingress rule and is none of its clients.
func (l *linter) openServer(p policy.Policy) (server pod, port policy.Port, found bool) {
	for _, r := range rulesOf(p, policy.Ingress) {
		for _, port := range portsOf(r) {
			for _, candidate := range l.pods[p.Namespace] {
				isClient := func(peer policy.Peer) bool { return namesPods(peer) && candidate.isSelectedBy(scopeOf(p, peer)) }
				if l.serves(candidate, port) && !slices.ContainsFunc(r.Peers, isClient) && l.isOpen(candidate, policy.Ingress) {
					return candidate, port, true
				}
			}
		}
	}
	return pod{}, policy.Port{}, false
}

// openNamesake returns an open workload that p would isolate if p were in that workload's namespace. A policy for all
// pods fits every namespace, so it counts only if its own namespace is misspelled or missing.
func (l *linter) openNamesake(p policy.Policy) (pod, bool) {
	for _, namespace := range l.names {
		isSlip := l.Policies[p.Key()].LacksNamespace || !l.exists(p.Namespace) && isTypo(p.Namespace, namespace)
		if len(withRequired(nil, p.Subject)) == 0 && !isSlip {
			continue
		}
		moved := p
		moved.Namespace = namespace
		for _, candidate := range l.selected(moved) {
			if p.Ingress != nil && l.isOpen(candidate, policy.Ingress) || p.Egress != nil && l.isOpen(candidate, policy.Egress) {
				return candidate, true
			}
		}
	}
	return pod{}, false
}

// exists reports whether the input has a namespace's object, or anything but policies in it.
func (l *linter) exists(namespace string) bool {
	_, hasObject := l.namespaces[namespace]
	return hasObject || len(l.pods[namespace])+len(l.services[namespace])+len(l.Generators[namespace]) > 0
}

// namesPods reports whether a peer requires a pod label.
func namesPods(peer policy.Peer) bool { return len(withRequired(nil, peer.Pods)) > 0 }

func portText(port policy.Port) string {
	switch {
	case port.Name != "":
		return port.Name
	case port == anyPort(port.Protocol):
		return port.Protocol.String()
	case port.First != port.Last:
		return fmt.Sprintf("%d-%d/%s", port.First, port.Last, port.Protocol)
	}
	return fmt.Sprintf("%d/%s", port.First, port.Protocol)
}
