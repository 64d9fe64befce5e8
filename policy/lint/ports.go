package lint

import (
	"fmt"
	"slices"

	"github.com/kithnet/kith/policy"
)

// checkPorts finds the ports of a policy's rules that belong to a Service, or to nothing, instead of the pods.
func (l *linter) checkPorts(p policy.Policy) {
	if p.Tier != policy.NetworkPolicy {
		return
	}
	for r := range eachRule(p) {
		// The ports of such a rule may be those of hosts outside the cluster.
		isForHosts := r.direction == policy.Egress && slices.ContainsFunc(r.Peers, func(peer policy.Peer) bool { return !peer.SelectsPods() })
		if r.AllPorts || isForHosts {
			continue
		}
		clientScopes, serverScopes := []policy.Policy{p}, []policy.Policy(nil)
		for _, peer := range r.Peers {
			serverScopes = append(serverScopes, scopeOf(p, peer))
		}
		if r.direction == policy.Ingress {
			clientScopes, serverScopes = serverScopes, clientScopes
		}
		for i, port := range r.Ports {
			mayServe := func(scope policy.Policy) bool { return l.mayServe(scope, port) }
			if slices.ContainsFunc(serverScopes, mayServe) || injectedPort.MatchString(port.Name) {
				continue
			}
			clients, servers := l.possiblePodsOfAny(clientScopes), l.possiblePodsOfAny(serverScopes)
			if len(clients) == 0 && r.direction == policy.Ingress {
				clients = []pod{{}}
			}
			if len(servers) > 0 {
				l.checkUnservedPort(r, i, clients, servers)
			}
		}
	}
}

func (l *linter) possiblePodsOfAny(scopes []policy.Policy) (all []pod) {
	for _, scope := range scopes {
		all = append(all, l.possiblePods(scope)...)
	}
	return all
}

// scopePort identifies a port of the pods that a scope selects.
type scopePort struct {
	namespace        string
	namespaces, pods selectorKey
	port             policy.Port
}

// mayServe reports whether one of the possible pods of scope may listen on a port. It caches the result, because many
// policies have the same rule for all pods, such as one for DNS.
func (l *linter) mayServe(scope policy.Policy, port policy.Port) bool {
	key := scopePort{scope.Namespace, keyOfSelector(scope.Namespaces), keyOfSelector(scope.Subject), port}
	serves, isKnown := l.servedPorts[key]
	if !isKnown {
		serves = slices.ContainsFunc(l.possiblePods(scope), func(server pod) bool {
			// A Service shows the numbers of a synthetic pod's ports, but not their names.
			isPortUnknown := port.Name != "" || l.servicesOf(server) == nil
			return l.listensOn(server, port) || server.isSynthetic() && isPortUnknown
		})
		l.servedPorts[key] = serves
	}
	return serves
}

// checkUnservedPort checks port i of a rule, which none of the servers declares. That alone is no mistake for a number,
// because a container can listen on undeclared ports.
func (l *linter) checkUnservedPort(r rule, i int, clients, servers []pod) {
	port, field := r.Ports[i], fmt.Sprintf("%s.ports[%d]", r.field, i)
	f := Finding{Code: ServicePortInRule, Location: l.locate(r.policy, field), key: rulePortKey{r.direction, port}}
	if port.Name != "" {
		f.Code = UnknownPortName
		f.Message = fmt.Sprintf("allows the %s port %q, but %s has no container port of that name", port.Protocol, port.Name, servers[0])
	}
	for _, server := range servers {
		target, service, found := l.intendedPort(server, port)
		if !found {
			continue
		}
		if isServicePortName := port.Name != "" && service != (Object{}); isServicePortName && l.seesServicePorts(r) {
			l.assumeFixed(r.policy, r.direction, r.onPort(target))
			l.addUnknownFor(unknownOnAmazon, l.syntheticPod(r.policy.Namespace, nil))
			return
		}
		for _, client := range clients {
			s := connectionSide{policy.Egress, client, server, target}
			if r.direction == policy.Ingress {
				s = s.opposite()
			}
			if client.isSame(server) || !l.denies(s) {
				continue
			}
			l.assumeFixed(r.policy, r.direction, r.onPort(target))
			if service == (Object{}) && len(servers) > 1 {
				break // one workload's only port does not show what the rule means for the others
			}
			isComplete := l.hasAllServers(r)
			isOnlyServer := isComplete && len(servers) == 1
			if port.Name != "" && !isComplete {
				f.Advice = fmt.Sprintf("add port %d to the rule, and remove the name unless pods outside the input have it", connectionOf(s).Port)
			} else if port.Name != "" || isOnlyServer {
				f.Edits = []Edit{l.edit(r.policy, Replace, field, portFields(target))}
			} else { // another server may listen on the rule's port without declaring it
				f.Edits = []Edit{l.edit(r.policy, Add, r.field+".ports", portFields(target))}
			}
			if f.Connection = connectionOf(s); port.Name == "" {
				f.Message = fmt.Sprintf("allows port %d of %s, but policies see the pod's port, %d", port.First, service, f.Connection.Port)
			}
			l.add(f)
			return
		}
	}
	if port.Name != "" {
		f.Advice = "use the port's number, or give a container port that name"
		l.add(f)
	}
}

// hasAllServers reports whether the input has all pods to which a rule leads.
func (l *linter) hasAllServers(r rule) bool {
	hasAll := func(scope policy.Policy) bool {
		namespaces := l.namespacesOf(scope)
		isFixedList := scope.Namespaces == nil || selectsByName(scope.Namespaces)
		isOneNamespace := isFixedList && len(namespaces) == 1
		return isOneNamespace && l.selectsPod(scope) && l.hasAllPodsWith(namespaces[0], withRequired(nil, scope.Subject))
	}
	if r.direction == policy.Ingress {
		return hasAll(r.policy)
	}
	return !slices.ContainsFunc(r.Peers, func(peer policy.Peer) bool { return !hasAll(scopeOf(r.policy, peer)) })
}

// intendedPort returns the server's port that a rule's port probably means: the target of a Service port with that
// number or name or, for any other name, the only container port.
func (l *linter) intendedPort(server pod, port policy.Port) (target policy.Port, service Object, found bool) {
	for _, s := range l.servicesOf(server) {
		for _, sp := range s.Ports {
			if port == onePort(sp.Target.Protocol, sp.Number) || sp.hasNameOf(port) {
				return sp.Target, s.Object, true
			}
		}
	}
	if port.Name != "" && len(server.workload.Ports) == 1 {
		return server.workload.Ports[0], Object{}, true
	}
	return policy.Port{}, Object{}, false
}

// checkUndeclaredPorts finds the ingress rules that allow only ports which their one workload does not declare, while
// no client may reach the ports of that workload's Services.
func (l *linter) checkUndeclaredPorts(p policy.Policy) {
	servers := l.selectedPods(p)
	if p.Tier != policy.NetworkPolicy || len(servers) != 1 || p.Subject.Empty() {
		return
	}
	server := servers[0]
	mayServe := func(port policy.Port) bool {
		return port.Name != "" || slices.Contains(meshTunnelPorts(), port.First) || l.listensOn(server, port)
	}
	var targets []policy.Port
	for _, s := range l.servicesOf(server) {
		for _, sp := range s.Ports {
			targets = append(targets, sp.Target)
		}
	}
	mayBeReached := func(port policy.Port) bool {
		return !l.denies(connectionSide{policy.Ingress, server, pod{}, port}) || !l.denies(connectionSide{policy.Ingress, server, l.syntheticPod(p.Namespace, nil), port})
	}
	hasUsedRule := slices.ContainsFunc(rulesOf(p, policy.Ingress), func(r policy.Rule) bool { return slices.ContainsFunc(portsOf(r), mayServe) })
	if hasUsedRule || len(targets) == 0 {
		return
	}
	for r := range eachRule(p) {
		if r.direction != policy.Ingress || len(r.Ports) == 0 || slices.ContainsFunc(r.Peers, isMonitoring) || slices.ContainsFunc(targets, mayBeReached) {
			continue
		}
		c := connectionOf(connectionSide{policy.Ingress, server, pod{}, targets[0]})
		l.assumeFixed(p, r.direction, r.onPort(targets[0]))
		l.add(Finding{
			Code: UndeclaredPort, Location: l.locate(p, r.field+".ports"), Connection: c,
			Message: fmt.Sprintf("allows %d/%s, which %s does not declare, and no client may reach its Service on %d/%s", r.Ports[0].First, r.Ports[0].Protocol, server, c.Port, c.Protocol),
			Edits:   []Edit{l.edit(p, Add, r.field+".ports", portFields(targets[0]))},
			Advice:  "check that the policy selects the intended pods",
		})
		return
	}
}
