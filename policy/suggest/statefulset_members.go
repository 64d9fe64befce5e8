package suggest

import (
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

func isStatefulSet(controller string) bool { return strings.HasPrefix(controller, "StatefulSet/") }

func (w *workload) hasStatefulSet() bool {
	return slices.ContainsFunc(w.controllerNames, isStatefulSet)
}

// memberTraffic returns the unrecorded connections among the members of a StatefulSet that get a rule. It leaves out
// the ports that the current policies deny, unless Request.IncludeDenied repairs a connection between the members.
func (r *Result) memberTraffic(s *workload) (all []*trafficGroup) {
	if !s.hasStatefulSet() || r.snapshot.isForOneConnection {
		return nil
	}
	cs := r.snapshot
	recorded := slices.DeleteFunc(slices.Clone(r.allowedTrafficOf[s]), func(t *trafficGroup) bool { return t.from.workload != s || t.to.workload != s })
	isAllowedNow := func(t *trafficGroup) bool {
		return !slices.ContainsFunc(slices.Collect(maps.Values(t.samples)), func(x flowSample) bool { return !cs.decide(x, cs.current).Allowed })
	}
	isRepair := slices.ContainsFunc(recorded, func(t *trafficGroup) bool { return !isAllowedNow(t) })
	var denied []policy.Port
	for _, port := range cs.declaredPorts(s) {
		t := cs.memberConnections(s, port)
		switch isPermitted := isAllowedNow(t) || isRepair && cs.denialOf(t, t.samples) == ""; {
		case !isPermitted:
			denied = append(denied, policy.Port{Protocol: port.Protocol, First: port.Number})
		case !slices.ContainsFunc(recorded, func(o *trafficGroup) bool { return o.trafficKey == t.trafficKey }):
			all = append(all, t)
		}
	}
	if len(denied) > 0 && cs.runningPods(s) > 1 {
		r.addNote("current policies deny the members of %s each other's declared ports %s; allow any that an election or a rejoin uses", s, portList(denied))
	}
	return all
}

// noteUnknownMembers warns if the policy for s may lack the connections of a failover or of a new member.
func (r *Result) noteUnknownMembers(s *workload, directions []policy.Direction) {
	cs := r.snapshot
	isTightened := slices.ContainsFunc(directions, func(d policy.Direction) bool { return cs.isTightened(s, d) })
	isOfOperator := s.isRunning && strings.HasPrefix(s.controllerNames[0], "Pod/") && ordinalSuffix.MatchString(s.pods[0].Name)
	switch {
	case cs.isForOneConnection:
	case s.sharedService != "" && slices.Contains(cs.separateSiblings, Target{s.namespace, s.sharedService}):
		r.addNote("the StatefulSets of %s with the serviceName %s are separate workloads, because their current policies differ or no label selects only them; "+
			"if one can take over from another, allow its clients and members by hand", s.namespace, s.sharedService)
	case s.hasStatefulSet() && len(cs.declaredPorts(s)) == 0 && cs.runningPods(s) == 1:
		r.addNote("%s has one replica and declares no port, so further replicas get no rule for their connections, such as for replication", s)
	case isOfOperator && isTightened:
		r.addNote("%s has no StatefulSet, so its pods get only their recorded connections; if it is an operator's database, a failover or a new member may need more", s)
	}
}

// declaredPorts returns the ports of a workload that its StatefulSets, its pods and their Services declare.
func (cs *clusterSnapshot) declaredPorts(w *workload) (all []identity.NamedPort) {
	add := func(protocol identity.Protocol, number uint16) {
		if port := (identity.NamedPort{Protocol: protocol, Number: number}); number != 0 && !slices.Contains(all, port) {
			all = append(all, port)
		}
	}
	for _, pod := range cs.members(w) {
		for _, p := range slices.Concat(cs.templates[Target{w.namespace, workloadName(pod)}].Ports, pod.Ports) {
			add(p.Protocol, p.Number)
		}
		for _, f := range cs.frontendIndex.candidates(pod) {
			add(f.Target.Protocol, f.TargetPortOn(pod))
		}
	}
	return all
}

// members returns one running pod, with all its labels, of each StatefulSet in a workload.
func (cs *clusterSnapshot) members(w *workload) (all []identity.Pod) {
	for _, name := range w.controllerNames {
		i := slices.IndexFunc(w.pods, func(p identity.Pod) bool { return len(p.Addresses) > 0 && workloadName(p) == name })
		if isStatefulSet(name) && i >= 0 {
			all = append(all, cs.pods[w.pods[i].Key()])
		}
	}
	return all
}

// memberConnections returns made-up connections to a port, from each StatefulSet of a workload to a new replica of
// each.
func (cs *clusterSnapshot) memberConnections(w *workload, port identity.NamedPort) *trafficGroup {
	member := endpoint{workload: w}
	t := &trafficGroup{trafficKey: trafficKey{member, member, port.Protocol.String(), port.Number}, samples: map[sampleKey]flowSample{}, isDeclared: true}
	for _, from := range cs.members(w) {
		for _, to := range cs.members(w) {
			source := from.Addresses[0]
			from.Addresses = []netip.Addr{source}
			to.Name, to.Addresses = to.Name+" (another)", []netip.Addr{source.Next()}
			t.samples[sampleKey{from: from.Key(), to: to.Key()}] = flowSample{
				pods: []identity.Pod{from, to},
				Flow: policy.Flow{Source: source, Destination: to.Addresses[0], Protocol: port.Protocol, Port: port.Number},
			}
		}
	}
	return t
}
