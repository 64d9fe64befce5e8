package lint

import (
	"slices"

	"github.com/kithnet/kith/policy"
)

// declaredConnection is a connection that an object declares. The client needs one of the servers on one of the ports.
type declaredConnection struct {
	client  pod
	servers []pod
	ports   []policy.Port
}

// declaration is an object's reference to a destination. Either host or target is set.
type declaration struct {
	by     Object
	host   string // with its port, if the object names one
	target Object // of a BackendRef, which counts once for each list of ports
}

// declare records that a connection is checked. An object that names one destination several times counts once.
func (l *linter) declare(d declaration, c declaredConnection) {
	if len(c.servers) == 0 || len(c.ports) == 0 {
		return
	}
	l.declaredConnections = append(l.declaredConnections, c)
	isInScope := l.OnlyNamespace == "" || d.by.Namespace == l.OnlyNamespace || c.servers[0].Namespace == l.OnlyNamespace
	isSame := func(ports []policy.Port) bool { return d.host != "" || slices.Equal(ports, c.ports) }
	if isInScope && !slices.ContainsFunc(l.countedPorts[d], isSame) {
		l.countedPorts[d] = append(l.countedPorts[d], c.ports)
		l.report.Connections++
	}
}

// declareOutsideClients records the connections to NodePorts and external IPs. They give no finding, but may need a
// wide rule.
func (l *linter) declareOutsideClients() {
	for _, f := range l.Frontends {
		servers := filter(l.pods[f.Namespace], func(p pod) bool { return f.IsExternal && f.TargetPortOn(p.Pod) != 0 })
		if servers != nil {
			l.declaredConnections = append(l.declaredConnections, declaredConnection{pod{}, servers, []policy.Port{f.Target}})
		}
	}
}

// isNeeded reports whether a declared connection of the subjects would be denied if another rule replaced r.
func (l *linter) isNeeded(r rule, replacement policy.Rule, subjects []pod) bool {
	rules := slices.Clone(rulesOf(r.policy, r.direction))
	rules[r.index] = replacement
	narrowed := withRules(r.policy, r.direction, rules)
	isSubject := func(p pod) bool { return !p.isSynthetic() && slices.ContainsFunc(subjects, p.isSame) }
	narrow := func(p pod) pod {
		if i := slices.IndexFunc(p.policies, func(q policy.Policy) bool { return q.Key() == narrowed.Key() }); i >= 0 && isSubject(p) {
			p.policies = slices.Clone(p.policies)
			p.policies[i] = narrowed
		}
		return p
	}
	return slices.ContainsFunc(l.declaredConnections, func(c declaredConnection) bool {
		client, servers := c.client, c.servers
		switch {
		case r.direction == policy.Egress && isSubject(client):
			client = narrow(client)
		case r.direction == policy.Ingress && slices.ContainsFunc(servers, isSubject):
			servers = nil
			for _, server := range c.servers {
				servers = append(servers, narrow(server))
			}
		default:
			return false
		}
		if l.deniedSides(client, servers, c.ports) == nil || l.deniedSides(c.client, c.servers, c.ports) != nil {
			return false
		}
		// DNS is checked for every workload, but not every workload uses it.
		dnsServer, _ := l.dnsServer()
		return !c.servers[0].isSame(dnsServer) || l.dnsUseEvidence(c.client) != ""
	})
}
