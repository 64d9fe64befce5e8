package lint

import (
	"fmt"
	"iter"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// rule is a rule with its position in a policy.
type rule struct {
	policy.Rule
	policy    policy.Policy
	direction policy.Direction
	index     int
	field     string
}

func eachRule(p policy.Policy) iter.Seq[rule] {
	return func(yield func(rule) bool) {
		for _, d := range []policy.Direction{policy.Ingress, policy.Egress} {
			for i, r := range rulesOf(p, d) {
				if !yield(rule{r, p, d, i, fmt.Sprintf("spec.%s[%d]", d, i)}) {
					return
				}
			}
		}
	}
}

func (r rule) peerField(i int) string {
	return fmt.Sprintf("%s.%s[%d]", r.field, peersField(r.direction), i)
}

func (r rule) onPort(port policy.Port) policy.Rule {
	r.Ports = []policy.Port{port}
	return r.Rule
}

// checkOneSidedRules finds the peers of a NetworkPolicy whose own policies deny everything that the rule allows.
func (l *linter) checkOneSidedRules(p policy.Policy) {
	if p.Tier != policy.NetworkPolicy {
		return
	}
	subjects := l.possiblePods(p)
	for r := range eachRule(p) {
		for i, peer := range r.Peers {
			isForAnyScraper := r.direction == policy.Ingress && isMonitoring(peer) && peer.Pods.Empty() // a common default
			if !requiresLabels(peer) || isOwnNamespace(p, peer) || isForAnyScraper {
				continue
			}
			if s, ok := l.deniedAtPeers(r, subjects, l.intendedPeers(r, peer)); ok && !l.mayBeUnused(s) {
				l.addDenial(Finding{
					Code: OneSidedRule, Location: l.locate(p, r.peerField(i)),
					key:     rulePeerKey{r.direction, keyOfSelector(peer.Namespaces), keyOfSelector(peer.Pods)},
					Message: fmt.Sprintf("allows %s %s %s", r.direction, peersField(r.direction), s.subject),
				}, []connectionSide{s})
			}
		}
	}
}

// mayBeUnused reports whether a rule is too little evidence for a connection that its other end denies. Rules for
// an operator's pods are often guessed, and rules often outlast their server.
func (l *linter) mayBeUnused(s connectionSide) bool {
	client, server := s.peer, s.subject
	if s.direction == policy.Egress {
		client, server = server, client
	}
	isFromOperator := client.isSynthetic() && len(client.Labels) > 0 && len(l.PodGenerators[client.Namespace]) > 0 && !l.mayBeFromChart(client)
	isMissing := server.isSynthetic() && len(server.Labels) > 0 && len(l.pods[server.Namespace]) > 0
	hasOwnPolicy := slices.ContainsFunc(server.policies, func(p policy.Policy) bool { return !p.Subject.Empty() })
	hasNoReplica := client.isSame(server) && !client.isSynthetic() && client.workload.Object.Kind == "Deployment" && !client.workload.Replicated
	mayBeRemoved := isMissing && !hasOwnPolicy && l.servicesOf(server) == nil
	return isFromOperator || hasNoReplica || mayBeRemoved
}

// intendedPeers returns the pods for which a rule has a peer. A synthetic pod replaces the pods of a whole namespace if
// none of them serves a port of an egress rule.
func (l *linter) intendedPeers(r rule, peer policy.Peer) []pod {
	scope := scopeOf(r.policy, peer)
	all := l.possiblePods(scope)
	if r.direction == policy.Ingress && slices.ContainsFunc(all, l.mayBeFromChart) {
		slices.Reverse(all) // the chart's pods become the example, instead of a job beside them
	}
	isServer := func(p pod) bool {
		return slices.ContainsFunc(portsOf(r.Rule), func(port policy.Port) bool { return l.listensOn(p, port) })
	}
	if r.direction == policy.Ingress || !peer.Pods.Empty() || slices.ContainsFunc(all, isServer) {
		return all
	}
	all = nil
	for _, namespace := range l.namespacesOf(scope) {
		all = append(all, l.syntheticPod(namespace, nil))
	}
	return all
}

// requiresLabels reports whether a peer selects particular pods or namespaces.
func requiresLabels(peer policy.Peer) bool {
	return len(withRequired(nil, peer.Pods))+len(withRequired(nil, peer.Namespaces)) > 0
}

func isMonitoring(peer policy.Peer) bool {
	return requiresWord(peer, monitoringWords)
}

// isRestrictedController reports whether the subject is an ingress controller with a route into the peer's namespace,
// and with egress rules for other backends. Its chart then has no policy that allows all backends.
func (l *linter) isRestrictedController(s connectionSide) bool {
	isForBackend := func(r policy.Rule) bool { return !hasDNS(r) && slices.ContainsFunc(r.Peers, requiresLabels) }
	isRoute := func(b BackendRef) bool { return b.DenialCode == RouteDenied && b.Namespace == s.peer.Namespace }
	return s.direction == policy.Egress && hasValue(controllerWords, s.subject.namespaceLabels, s.subject.Labels) &&
		slices.ContainsFunc(s.subject.rules(policy.Egress), isForBackend) && slices.ContainsFunc(l.Backends, isRoute)
}

// isOwnNamespace reports whether a peer selects all pods of the policy's own namespace by its name. Like an empty pod
// selector, such a peer is a common default that declares no connection.
func isOwnNamespace(p policy.Policy, peer policy.Peer) bool {
	return peer.Pods.Empty() && withRequired(nil, peer.Namespaces)[identity.NameLabel] == p.Namespace
}

// deniedAtPeers returns one of the rule's connections, if NetworkPolicies deny all of them at the peers. A Deny rule
// of a ClusterNetworkPolicy does not count, because it is meant to override other rules.
func (l *linter) deniedAtPeers(r rule, subjects, peers []pod) (example connectionSide, found bool) {
	ports := r.Ports
	if r.AllPorts {
		// Many policies allow DNS to every destination, which is not the other half of this rule.
		for _, port := range portsOf(r.Rule) {
			below, above := port, port
			below.Last, above.First = dnsPort-1, dnsPort+1
			ports = append(ports, below, above)
		}
	}
	for _, peer := range peers {
		for _, subject := range subjects {
			for _, port := range ports {
				s := connectionSide{r.direction, subject, peer, port}.opposite()
				if subject.isHostNetwork() || peer.isHostNetwork() {
					continue // no selector matches it
				}
				mayBeAllowedByChart := l.mayBeFromChart(peer) && !l.isRestrictedController(s)
				if mayBeAllowedByChart || !l.denies(s) {
					return connectionSide{}, false
				}
				isBetterExample := found && !l.listensOn(*example.server(), example.port) && l.listensOn(*s.server(), port)
				if !found || isBetterExample {
					example, found = s, true
				}
			}
		}
	}
	if server := example.server(); r.AllPorts {
		if example.port = anyPort(identity.TCP); !server.isSynthetic() && len(server.workload.Ports) == 1 {
			example.port = server.workload.Ports[0]
		}
	}
	return example, found && len(example.isolating()) > 0 && example.decision().Policy.Name == ""
}

// listensOn reports whether a container port or a Service shows that a pod listens on a port of the range.
func (l *linter) listensOn(p pod, port policy.Port) bool {
	port, exists := p.resolve(port)
	overlaps := func(declared policy.Port) bool {
		declared, ok := p.resolve(declared)
		return exists && ok && declared.Protocol == port.Protocol && max(declared.First, port.First) <= min(declared.Last, port.Last)
	}
	if !p.isSynthetic() && slices.ContainsFunc(p.workload.Ports, overlaps) {
		return true
	}
	return slices.ContainsFunc(l.servicesOf(p), func(s service) bool {
		return slices.ContainsFunc(s.Ports, func(sp ServicePort) bool { return overlaps(sp.Target) })
	})
}
