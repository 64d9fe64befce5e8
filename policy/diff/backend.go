package diff

import (
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// Backend is a pod and a port to which a Service forwards connections.
type Backend struct {
	Pod      *identity.Pod // an element of the cluster's Pods
	Protocol identity.Protocol
	Port     uint16
}

// CompareBackends returns the clients whose verdict changes if a Service forwards to was before the change, and to now
// after it. The pods must be in one namespace. Every line has the workload and the port of now as its destination.
func CompareBackends(before, after policy.Cluster, was, now Backend) Result {
	port := policy.Port{Protocol: now.Protocol, First: now.Port, Last: now.Port}
	clusters := [numVersions]policy.Cluster{was.project(before, port), now.project(after, port)}
	d := newDiffer(clusters[0], clusters[1])
	d.collectPods()
	backend := &Endpoint{
		Type: Pod, Name: now.Pod.Key().String(), Labels: now.Pod.Labels, isBackend: true,
		classIDs: unsetIndexes(), nodeIDs: unsetIndexes(), pods: [numVersions]*identity.Pod{was.Pod, now.Pod},
	}
	for v, sn := range d.snapshots {
		sn.classifyPod(backend.pods[v], &backend.classIDs[v], &backend.nodeIDs[v], d.nodeIDs)
	}
	d.endpoints = append(d.endpoints, backend)
	d.collectOtherEndpoints()
	for _, clients := range d.endpointGroups {
		if isOnlyBackend := len(clients.members) == 1 && clients.members[0].Name == backend.Name; !isOnlyBackend {
			d.diffGroups(clients, d.endpointGroups[backend.groupID])
		}
	}
	r := Result{Endpoints: slices.DeleteFunc(d.endpoints, func(e *Endpoint) bool { return e.isBackend })}
	for _, l := range d.buildLines(ByCause) {
		if l.hasPort(now.Protocol, now.Port) {
			l.Ports = []PortRange{{now.Protocol, now.Port, now.Port}}
			r.Lines = append(r.Lines, l)
		}
	}
	lines, complete := withConnectionSpace(clusters, func(s *connectionSpace) []SelectorLine {
		return s.linesToBackend(clusters, changedPod{workloadOf(backend), backend.pods}, port)
	})
	r.addSelectors(lines)
	r.TooComplex = !complete
	return r
}

// project returns a cluster that decides a connection to the given port of b.Pod as c decides one to b.Port. The
// verdicts of all other connections are meaningless.
func (b Backend) project(c policy.Cluster, port policy.Port) policy.Cluster {
	projectRules := func(rules *policy.Rules) *policy.Rules {
		if rules == nil {
			return nil
		}
		out := make(policy.Rules, len(*rules)) // a zero Rule matches nothing, and preserves the other rules' numbers
		for i, rule := range *rules {
			if rule.AllPorts || slices.ContainsFunc(rule.Ports, b.hasPort) {
				rule.AllPorts, rule.Ports = false, []policy.Port{port}
				out[i] = rule
			}
		}
		return &out
	}
	c.Policies = slices.Clone(c.Policies)
	for i, p := range c.Policies {
		c.Policies[i].Ingress, c.Policies[i].Egress = projectRules(p.Ingress), projectRules(p.Egress)
	}
	return c
}

func (b Backend) hasPort(p policy.Port) bool {
	switch {
	case p.Protocol != b.Protocol:
		return false
	case p.Name != "":
		return slices.Contains(identity.PortNumbers(b.Pod.Ports, p.Protocol, p.Name), b.Port)
	}
	return p.First <= b.Port && b.Port <= p.Last
}

// linesToBackend compares the connections to one port of p from pods that are not in the input.
func (s *connectionSpace) linesToBackend(clusters [numVersions]policy.Cluster, p changedPod, port policy.Port) []SelectorLine {
	scope := s.and(s.allConnections(), s.where(varPortNumber, portSpan(port.Protocol, port.First, port.Last)))
	only := func(d policy.Direction, lines []SelectorLine) []SelectorLine {
		return slices.DeleteFunc(lines, func(l SelectorLine) bool { return l.Direction != d })
	}
	lines := only(policy.Ingress, s.linesAsSubject(clusters, p, scope))
	clients := emptyRegion
	for _, q := range policiesWithoutPods(clusters[1]) {
		if q.Egress != nil {
			clients = s.or(clients, s.subjectRegion(q, 1))
		}
	}
	if clients == emptyRegion {
		return lines
	}
	return append(lines, only(policy.Egress, s.compareWithFixedPeer(clusters, p, s.and(scope, clients)))...)
}
