package lint

import (
	"fmt"
	"slices"

	"github.com/kithnet/kith/policy"
)

// declaredConnection is a connection that an object declares. The client needs one of the servers on one of the ports.
type declaredConnection struct {
	client  pod
	servers []pod
	ports   []policy.Port
}

// declare records that a connection is checked. An object that names one destination several times counts once.
func (l *linter) declare(by Object, destination string, c declaredConnection) {
	if len(c.servers) == 0 || len(c.ports) == 0 {
		return
	}
	l.declared = append(l.declared, c)
	key := fmt.Sprint(by, " ", destination)
	if isInScope := l.Only == "" || by.Namespace == l.Only || c.servers[0].Namespace == l.Only; isInScope && !l.counted[key] {
		l.counted[key] = true
		l.report.Connections++
	}
}

// declareOutsideClients records the connections to NodePorts and external IPs. They give no finding, but may need a wide rule.
func (l *linter) declareOutsideClients() {
	for _, f := range l.Frontends {
		servers := where(l.pods[f.Namespace], func(p pod) bool { return f.IsExternal && f.NumberOn(p.Pod) != 0 })
		if servers != nil {
			l.declared = append(l.declared, declaredConnection{pod{}, servers, []policy.Port{f.Target}})
		}
	}
}

// isNeeded reports whether a declared connection of the subjects would be denied if another rule replaced r.
func (l *linter) isNeeded(r rule, replacement policy.Rule, subjects []pod) bool {
	rules := slices.Clone(rulesOf(r.policy, r.direction))
	rules[r.index] = replacement
	narrowed := withRules(r.policy, r.direction, rules)
	isSubject := func(p pod) bool { return !p.isStandIn() && slices.ContainsFunc(subjects, p.isSame) }
	narrow := func(p pod) pod {
		if i := slices.IndexFunc(p.policies, func(q policy.Policy) bool { return q.Key() == narrowed.Key() }); i >= 0 && isSubject(p) {
			p.policies = slices.Clone(p.policies)
			p.policies[i] = narrowed
		}
		return p
	}
	return slices.ContainsFunc(l.declared, func(c declaredConnection) bool {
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
		return !c.servers[0].isSame(dnsServer) || l.signOfNames(c.client) != ""
	})
}
