package lint

import (
	"fmt"
	"slices"
	"strings"

	"github.com/kithnet/kith/policy"
)

// checkUnprotected finds a NetworkPolicy that selects no pod, while a workload that it seems to be meant for is open.
func (l *linter) checkUnprotected(p policy.Policy) {
	if p.Tier != policy.NetworkPolicy || l.selectsPod(p) || l.maySelectMissingPods(p) {
		return
	}
	f := Finding{Code: UnprotectedWorkload, Location: l.locate(p, "spec.podSelector")}
	if l.ignores(f.Object, SelectorMatchesNone) {
		return
	}
	if intended, found := l.openMatchInOtherNamespace(p); found {
		f.Message = fmt.Sprintf("selects no pod in namespace %s, while %s matches its selector and is not isolated", p.Namespace, intended)
		f.Advice = "put both in one namespace if the policy is meant for that workload"
		l.add(f, intended.workload.Object)
	} else if servers := l.openServers(p); len(servers) > 0 {
		intended, target := servers[0], "the intended pods"
		if len(servers) == 1 {
			target = l.shortLabels(intended).String()
		}
		if slices.ContainsFunc(p.AllPeers(), func(peer policy.Peer) bool { return peer.SelectsPods() && peer.Pods.String() == p.Subject.String() }) {
			target += ", also in the peers with the same labels,"
		}
		f.Message = fmt.Sprintf("selects no pod, while %s fits its ingress rules and is not isolated", intended)
		f.Advice = fmt.Sprintf("select %s if the policy is meant for a workload of the input", target)
		l.add(f, intended.workload.Object)
	}
}

// maySelectMissingPods reports whether its labels, a chart, an operator, a Service or an address show that p may select
// pods outside the input.
func (l *linter) maySelectMissingPods(p policy.Policy) bool {
	isForSubject := func(s service) bool {
		return slices.ContainsFunc(s.backends, func(b pod) bool { return b.isSynthetic() && b.isSelectedBy(p) })
	}
	wanted := withRequired(nil, p.Subject)
	mayCreate := func(g PodGenerator) bool { return len(wanted) == 0 || g.mayCreate(wanted) }
	return slices.ContainsFunc(l.PodGenerators[p.Namespace], mayCreate) || slices.ContainsFunc(l.services[p.Namespace], isForSubject) ||
		maySelectOtherPods(p, wanted) || l.namesMissingService(p.Namespace, wanted)
}

// openServers returns the open workloads of p's namespace that serve a port of an ingress rule and are none of its
// clients. It prefers those whose name p mentions, and requires that for a rule without ports.
func (l *linter) openServers(p policy.Policy) []pod {
	text := " " + settingWords(p.Name+" "+requiredValues(p.Subject)) + " "
	isMentioned := func(server pod) bool {
		return strings.Contains(text, " "+settingWords(server.workload.Object.Name)+" ")
	}
	all := filter(l.pods[p.Namespace], func(server pod) bool {
		return slices.ContainsFunc(rulesOf(p, policy.Ingress), func(r policy.Rule) bool {
			isServed := func(port policy.Port) bool { return l.listensOn(server, port) }
			isClient := func(peer policy.Peer) bool { return requiresPodLabel(peer) && server.isSelectedBy(scopeOf(p, peer)) }
			hasEvidence := !r.AllPorts || isMentioned(server)
			return hasEvidence && slices.ContainsFunc(portsOf(r), isServed) && !slices.ContainsFunc(r.Peers, isClient)
		}) && l.isOpen(server, policy.Ingress)
	})
	if mentioned := filter(all, isMentioned); mentioned != nil {
		return mentioned
	}
	return all
}

// openMatchInOtherNamespace returns an open workload that p would isolate if p were in that workload's namespace. A
// policy for all pods fits every namespace, so it counts only if its own namespace is misspelled or missing.
func (l *linter) openMatchInOtherNamespace(p policy.Policy) (pod, bool) {
	for _, namespace := range l.namespaceNames {
		isMisspelled := !l.namespaceExists(p.Namespace) && isTypo(p.Namespace, namespace)
		isWrongNamespace := l.Policies[p.Key()].LacksNamespace || isMisspelled
		if len(withRequired(nil, p.Subject)) == 0 && !isWrongNamespace {
			continue
		}
		moved := p
		moved.Namespace = namespace
		for _, candidate := range l.selectedPods(moved) {
			wouldIsolate := func(d policy.Direction) bool { return p.RulesFor(d) != nil && l.isOpen(candidate, d) }
			if wouldIsolate(policy.Ingress) || wouldIsolate(policy.Egress) {
				return candidate, true
			}
		}
	}
	return pod{}, false
}

// namespaceExists reports whether the input has a namespace's object, or anything but policies in it.
func (l *linter) namespaceExists(namespace string) bool {
	_, hasObject := l.namespaces[namespace]
	return hasObject || len(l.pods[namespace])+len(l.services[namespace])+len(l.PodGenerators[namespace]) > 0
}

// requiresPodLabel reports whether a peer requires a pod label.
func requiresPodLabel(peer policy.Peer) bool { return len(withRequired(nil, peer.Pods)) > 0 }
