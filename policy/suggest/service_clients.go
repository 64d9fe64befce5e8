package suggest

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/internal/supernet"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/frontend"
)

// frontendsOf returns the ports of Services that lead to the server's port.
func (cs *clusterSnapshot) frontendsOf(k trafficKey) (all []frontend.Port) {
	if k.to.workload == nil || k.port == 0 {
		return nil
	}
	for _, f := range cs.frontendIndex.candidates(cs.withAllLabels(k.to.pods)...) {
		if f.Namespace != k.to.namespace || f.Target.Protocol != protocolOf(k.protocol) {
			continue
		}
		if slices.ContainsFunc(k.to.pods, func(p identity.Pod) bool { return f.TargetPortOn(cs.pods[p.Key()]) == k.port }) {
			all = append(all, f)
		}
	}
	return all
}

// mayBeForwarded reports whether t may be the outside clients of a Service that any node forwards to the server.
func (t *trafficGroup) mayBeForwarded() bool {
	isOutsideOrNode := t.from.workload == nil && t.peerKindFor(policy.Ingress) != apiServerPeers
	return isOutsideOrNode && slices.ContainsFunc(t.frontends, frontend.Port.IsForwarded)
}

// acceptedClients returns the networks that the Services of t accept through any node.
func (cs *clusterSnapshot) acceptedClients(t *trafficGroup) (all []netip.Prefix) {
	for _, f := range t.frontends {
		if !f.IsForwarded() {
			continue
		}
		// A proxy connects from its own IPs, which can change. A current policy may restrict the clients on purpose.
		if f.IsProxied && len(cs.isolatingPolicies(t.to.workload, policy.Ingress)) == 0 {
			f.SourceRanges = nil
		}
		families := f.Families
		if len(families) == 0 {
			for _, s := range t.samples {
				families = append(families, s.Source)
			}
		}
		for _, family := range families {
			all = append(all, f.ClientRanges(family)...)
		}
	}
	return outermost(all)
}

// isInSourceRanges reports whether a Service's source ranges state that the client of t is wanted.
func (t *trafficGroup) isInSourceRanges() bool {
	return slices.ContainsFunc(t.frontends, func(f frontend.Port) bool {
		return f.IsForwarded() && covers(f.SourceRanges, t.from.prefix())
	})
}

// addServiceClients adds the peers for the ports to which any node forwards outside clients, and returns the traffic
// that those peers do not replace. Such a port must admit the nodes, and so admits every client through some node. It
// therefore gets a rule for all clients, which passes them through the pod's own node too.
//
// With loadBalancerSourceRanges, the rule has those ranges, the nodes, and other recorded clients. The ranges do not
// count with externalIPs or a proxy. A port with a few public clients outside the ranges, or with a policy that admits
// clients but no nodes, gets its clients as an undecided rule, and the nodes if one was recorded. k3s's ServiceLB pods
// are added if the user may list them or they were recorded. Without the Nodes, the cluster counts as one node unless
// the pods or their records name a second.
func (r *Result) addServiceClients(s *workload, needed *peerList, traffic []*trafficGroup, public publicPortSet) (rest []*trafficGroup) {
	cs, isRestricted := r.snapshot, r.restrictedPorts(s, traffic, public)
	for _, t := range traffic {
		if !t.mayBeForwarded() || isRestricted[t.portText()] || len(cs.Nodes) == 1 {
			rest = append(rest, t)
			continue
		}
		clients := cs.acceptedClients(t)
		for _, network := range clients {
			if cs.hasSeveralNodes && !covers(cs.podRange, network) {
				needed.add(endpoint{address: network.Addr(), network: network}, serviceClients, t)
			}
			if !cs.hasSeveralNodes || !cs.hasAllNodes(clients, network.Addr()) {
				needed.add(anyNode(network.Addr()), nodePeers, t)
			}
		}
		if !cs.hasSeveralNodes || !cs.isAmongClients(t, clients) {
			rest = append(rest, t)
		}
	}
	return rest
}

// restrictedPorts returns the ports of s, by portText, that may be meant for only some outside clients. Either the
// recorded clients may be partners, or a current policy lists the clients. needed is the traffic that needs a rule.
func (r *Result) restrictedPorts(s *workload, needed []*trafficGroup, public publicPortSet) map[string]bool {
	ports := map[string]bool{}
	for _, t := range r.allowedTrafficOf[s] {
		if t.to.workload == s && public.isUndecided(t) && !t.isInSourceRanges() {
			ports[t.portText()] = true
		}
	}
	for _, t := range needed {
		if !t.mayBeForwarded() {
			continue
		}
		c := r.snapshot.Cluster
		c.Pods = r.snapshot.withAllLabels(s.pods)
		for _, d := range frontend.NodeDependences(c, t.frontends) {
			isOpenThroughNodes := t.from.isExternal() && r.admitsNodes(d, t, needed)
			if len(d.SourceRanges) == 0 && !isOpenThroughNodes {
				ports[t.portText()] = true
				r.addUndecided("NetworkPolicy %s limits the clients of %s at %s, but a rule for the nodes admits every client that they forward for Service %s; %s",
					d.Policies[0], s, t.portText(), d.Service, d.Fix())
			}
		}
	}
	return ports
}

// admitsNodes reports whether the current policies admit the nodes to the port of t. Without the Nodes, only a node's
// connection that needs no rule shows that.
func (r *Result) admitsNodes(d frontend.NodeDependence, t *trafficGroup, needed []*trafficGroup) bool {
	if len(r.snapshot.Nodes) > 0 {
		return !d.DeniesNodes
	}
	return slices.ContainsFunc(r.allowedTrafficOf[t.to.workload], func(other *trafficGroup) bool {
		isFromNode := other.mayBeForwarded() && !other.from.isExternal()
		return isFromNode && other.to == t.to && other.portText() == t.portText() && !slices.Contains(needed, other)
	})
}

// hasAllNodes reports whether a rule for the networks admits every current and future node in the family of familyOf.
func (cs *clusterSnapshot) hasAllNodes(networks []netip.Prefix, familyOf netip.Addr) bool {
	// A node without an IP in this family matches with its mesh IP, which the rule leaves out with the pod range.
	isMeshIP := func(a netip.Addr) bool { return supernet.AnyContains(cs.podRange, a) }
	return slices.Contains(networks, netip.PrefixFrom(familyOf, 0).Masked()) && !slices.ContainsFunc(frontend.NodeSourceIPs(cs.Nodes, familyOf), isMeshIP)
}

// isAmongClients reports whether a rule for the networks replaces a rule for the client of t.
func (cs *clusterSnapshot) isAmongClients(t *trafficGroup, networks []netip.Prefix) bool {
	for _, s := range t.samples {
		if !t.from.isExternal() && !cs.hasAllNodes(networks, s.Source) {
			return false
		}
		// Without the Nodes, nothing shows which node IP an ipBlock compares instead of a mesh IP.
		if len(cs.Nodes) == 0 && supernet.AnyContains(cs.podRange, s.Source) {
			return false
		}
	}
	return !t.from.isExternal() || covers(networks, t.from.prefix())
}

// The comments on restricting a rule for the clients of a Service.
const (
	allClientsAdvice = "To restrict the port, set externalTrafficPolicy: Local or loadBalancerSourceRanges, and generate the policy again.\n" +
		"If the load balancer is a proxy, keep this rule, and restrict the clients there."
	sourceRangesAdvice = "If the load balancer is a proxy, add its own IPs, and check that it enforces the ranges.\n" +
		"Otherwise, to restrict the NodePort too, set externalTrafficPolicy: Local, and generate the policy again."
	proxyAdvice = "The Service's status indicates a proxy, which hides the clients' IPs. Restrict the clients at the load balancer.\n" +
		"Some load balancers, such as Hetzner's, ignore loadBalancerSourceRanges."
)

// serviceClientsRule returns the rule for the networks that addServiceClients has added.
func (r *Result) serviceClientsRule(s *workload, peerGroup []*peerPorts) policy.Rule {
	rule := policy.Rule{Ports: peerGroup[0].ports}
	clients, limits := "the loadBalancerSourceRanges", sourceRangesAdvice
	for _, p := range peerGroup {
		rule.Peers = append(rule.Peers, policy.Peer{Block: r.snapshot.blockOutsidePods(p.network)})
		if p.network.Bits() == 0 {
			clients, limits = "all outside clients", allClientsAdvice
			if !slices.ContainsFunc(r.snapshot.podRange, p.network.Overlaps) {
				r.addUndecided("the rule for the outside clients of %s also admits all pods, because their %s range is unknown; name it with --pod-cidr", s, phrase.Family(p.address))
			}
		}
	}
	services := serviceNames(peerGroup, frontend.Port.IsForwarded)
	if serviceNames(peerGroup, func(f frontend.Port) bool { return f.IsForwarded() && f.IsProxied }) != "" {
		limits = proxyAdvice
	}
	rule.Name = fmt.Sprintf("%s of Service %s, because any node forwards them from its own IP.\n%s", clients, services, limits)
	var frontends []frontend.Port
	for _, p := range peerGroup {
		frontends = append(frontends, p.frontends...)
	}
	isAdmittedByNamespace := r.snapshot.byNamespace && s.namespace == serviceLBNamespace
	if pods := r.snapshot.serviceLBPeers(frontends...); len(pods) > 0 && !isAdmittedByNamespace {
		rule.Peers = append(rule.Peers, pods...)
		rule.Name += "\nThe pods are k3s's ServiceLB, which forwards the clients of the nodes' other addresses."
	}
	r.addNote("%s admits %s at %s, because Service %s has externalTrafficPolicy: Cluster, which hides the clients that a node forwards", s, clients, portList(rule.Ports), services)
	return rule
}

// restrictionComment says under which condition a rule for some outside clients restricts a Service, or returns "".
func (cs *clusterSnapshot) restrictionComment(peerGroup []*peerPorts) string {
	forwarded := serviceNames(peerGroup, frontend.Port.IsForwarded)
	local := serviceNames(peerGroup, func(f frontend.Port) bool { return f.IsExternal && f.IsLocal })
	var behindProxy string
	if serviceNames(peerGroup, func(f frontend.Port) bool { return f.IsLoadBalancer }) != "" {
		behindProxy = "\nIf the load balancer is a proxy, these are its own IPs, which can change: admit its subnets, and restrict the clients there."
	}
	switch {
	case forwarded != "" && cs.hasSeveralNodes:
		return "\nThis applies only on the pod's own node, unless Service " + forwarded + " gets externalTrafficPolicy: Local." + behindProxy
	case forwarded != "":
		return "\nThis restricts the clients only on a single node. With more nodes, Service " + forwarded + " needs externalTrafficPolicy: Local." + behindProxy
	case local != "":
		return "\nThis works only while Service " + local + " has externalTrafficPolicy: Local." + behindProxy
	}
	return ""
}

func serviceNames(peerGroup []*peerPorts, keep func(frontend.Port) bool) string {
	var names []string
	for _, p := range peerGroup {
		for _, f := range p.frontends {
			if keep(f) {
				names = append(names, f.Service)
			}
		}
	}
	slices.Sort(names)
	return joinNames(slices.Compact(names))
}

// noteNodeDependences reports the subjects' ports on which the receiving node decides, once the policies are added.
// Such a port is undecided if the current policies deny a recorded client that passes through other nodes.
func (r *Result) noteNodeDependences(added []policy.Policy) {
	cs := r.snapshot
	c := cs.Cluster
	c.Policies = slices.Concat(c.Policies, added)
	c.Pods = slices.DeleteFunc(slices.Clone(c.Pods), func(p identity.Pod) bool { return !r.isSubject[cs.workloadByPod[p.Key()]] })
	for _, d := range frontend.NodeDependences(c, cs.frontends) {
		isDeniedAfterMove := func(t *trafficGroup) bool {
			isToPort := t.to.workload == cs.workloadByPod[d.Pod.Key()] && t.port == d.TargetPortOn(d.Pod)
			isDeniedNow := t.count() > 0 && len(t.samples) == 0 // cannotAllowReason has deleted the samples
			return isToPort && t.wasForwarded && isDeniedNow
		}
		if slices.ContainsFunc(r.allTraffic, isDeniedAfterMove) {
			r.addUndecided("NetworkPolicy %s %s; if the recorded clients are wanted, generate their rule with --denied", d.Policies[0], d.Effect)
		} else {
			r.addNote("NetworkPolicy %s %s; %s", d.Policies[0], d.Effect, d.Fix())
		}
	}
}
