package why

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/frontend"
)

// serviceHop returns the hop for a Service or hostPort.
func (c *connectionPath) serviceHop(agents agentResponses) Hop {
	hop := Hop{Kind: HopService, Verdict: Passes}
	backend := fmt.Sprintf("%s port %s", c.to, Port{Number: c.ingressFlow.Port, Protocol: c.ingressFlow.Protocol})
	switch p := c.service.port; c.service.frontendType {
	case viaHeadless:
		hop.Summary = fmt.Sprintf("%s is headless: its name resolves to %s", c.service.Service, c.to)
		i := slices.IndexFunc(c.service.Ports, func(other ServicePort) bool {
			return other.Number == p.Number && other.TargetPort != strconv.Itoa(int(p.Number))
		})
		if c.service.usesPodPort && i >= 0 {
			hop.Notes = append(hop.Notes, fmt.Sprintf("clients connect to port %d of the pod: a headless Service does not apply its targetPort, %s", p.Number, c.service.Ports[i].TargetPort))
		}
	case viaHostPort:
		hop.Summary = fmt.Sprintf("hostPort %d of node %s → %s", p.NodePort, c.service.node, backend)
	case viaNodePort:
		hop.Summary = fmt.Sprintf("NodePort %d of node %s → %s port %s → %s", p.NodePort, c.service.node, c.service.Service, p, backend)
	case viaExternalIP:
		hop.Summary = fmt.Sprintf("%s → %s port %s → %s", c.dialedAddr.Addr(), c.service.Service, p, backend)
	default:
		hop.Summary = fmt.Sprintf("%s port %s → %s", c.service.Service, p, backend)
	}
	if c.service.isNodeAssumed {
		hop.addNote("these hops assume that %s receives the connection; whether the load balancer delivers it was not checked", c.dnatNode)
	}
	if c.ingressFlow.Source != c.from.address && c.to.node != "" {
		hop.addNote("after SNAT, policies see the node IP %s as the source", c.ingressFlow.Source)
	}
	if c.isToTerminatingBackend {
		hop.addNote("this endpoint is terminating; kube-proxy uses it because it still serves, and no other is ready")
	}
	if c.dnatNode != "" {
		c.verifyDNATNode(&hop, agents)
	}
	if c.hasUnknownEntryNode() && hop.Verdict != Blocked {
		effect := "a pod's policies see the client's IP on that node, but the node's IP elsewhere"
		if c.service.ExternalTrafficLocal || c.service.IsProxied {
			effect = "may change the client's IP and the port"
		}
		hop.markDiverted(hop.addNote("the load balancer of Service %s chooses a node, and %s", c.service.Service, effect))
		if remedy := c.snatRemedy(); remedy != "" {
			hop.cause += "; " + hop.addNote("%s", remedy)
		}
		c.service.noteNodePort(&hop)
	}
	return hop
}

// verifyDNATNode adds to hop the agent's checks from the node that performs the Service's DNAT.
func (c *connectionPath) verifyDNATNode(hop *Hop, agents agentResponses) {
	response := agents.byNode(c.dnatNode)
	hop.Node = c.dnatNode
	hop.applyChecks(response, agentapi.CheckNAT)
	switch {
	case c.explainUnverifiedDNAT(hop):
	case len(hop.Checks) == 0: // the agent stopped before it checked NAT
		hop.markUnclear("")
	case hop.Verdict != Blocked:
	case c.service.frontendType == viaExternalIP:
		hop.markDiverted(hop.addNote("the node does not translate %s itself, and the load balancer was not checked", c.dialedAddr))
	case c.dialsAddressBehindNAT():
		hop.markDiverted(hop.addNote("%s is on no interface, so a NAT may translate it: trace node/%s", c.dialedAddr.Addr(), c.dnatNode))
	case c.service.frontendType == viaHostPort:
		hop.addNote("recreate the pod if its hostPort rules are not restored")
	case !slices.ContainsFunc(c.cluster.Nodes, func(n policy.Node) bool { return slices.Contains(n.AllIPs(), c.dialedAddr.Addr()) }) && c.service.frontendType == viaNodePort:
		hop.addNote("kube-proxy serves NodePorts on a secondary address only if its nodePortAddresses contain it")
	default:
		hop.addNote("check kube-proxy on %s", c.dnatNode)
	}
	if c.isRelayed() {
		hop.applyChecks(response, agentapi.CheckRoute, agentapi.CheckFirewall, agentapi.CheckConntrack)
		agents.markIfUnverified(hop, response)
	}
}

func (hop Hop) hasVerifiedDNAT() bool {
	return slices.ContainsFunc(hop.Checks, func(c agentapi.Check) bool { return c.Kind == agentapi.CheckNAT && c.Result == agentapi.CheckPassed })
}

// sourceRangesThatExcludeClient returns the loadBalancerSourceRanges that keep the source out, or nil. kube-proxy
// ignores the ranges of the other IP family, and admits every client of a family without ranges. The ranges apply to
// the load balancer IP, also for pods. A client outside them is traced only through the pod's node, because every node
// drops it.
func (c *connectionPath) sourceRangesThatExcludeClient() []netip.Prefix {
	if c.service.frontendType != viaExternalIP || !slices.Contains(c.service.LoadBalancerVIPs, c.dialedAddr.Addr()) {
		return nil
	}
	var all []netip.Prefix
	for _, cidr := range c.service.SourceRanges {
		if cidr.Contains(c.from.address) {
			return nil
		}
		if familyOf(cidr.Addr()) == familyOf(c.from.address) {
			all = append(all, cidr)
		}
	}
	return all
}

// explainUnverifiedDNAT updates hop if a setting of the Service explains why the node does not translate the
// connection as planned. It reports whether it has found such a setting.
func (c *connectionPath) explainUnverifiedDNAT(hop *Hop) bool {
	const maxListed = 4
	switch ranges := c.sourceRangesThatExcludeClient(); {
	case c.service.frontendType == viaHostPort || hop.hasVerifiedDNAT():
		return false
	case c.service.ProxyName != "":
		hop.markDiverted(hop.addNote("Service %s %s", c.service.Service, c.service.otherProxyReason()))
	case len(ranges) > 0 && !hop.diverted:
		hop.Verdict = Blocked
		hop.cause = hop.addNote("%s is not in the loadBalancerSourceRanges of Service %s: %s", c.from.address, c.service.Service, phrase.List(ranges, maxListed))
		if c.from.node == "" && c.service.port.NodePort != 0 {
			hop.addNote("a load balancer that is a proxy uses the NodePort instead, and passes this client unless it enforces the ranges itself")
		}
	case c.service.HasTopologyHints && hop.diverted:
		hop.cause = hop.addNote("Service %s prefers nearby endpoints, which Kith does not model: trace one of its pods", c.service.Service)
	case c.service.HasSessionAffinity && hop.diverted:
		hop.cause = hop.addNote("the sessionAffinity of Service %s may keep this client on another endpoint: trace that endpoint's pod", c.service.Service)
	default:
		return false
	}
	return true
}

// snatRemedy returns advice if the destination's policies admit an external client, but not a node that forwards the
// client's connection with its own IP. Otherwise it returns "".
func (c *connectionPath) snatRemedy() string {
	if c.from.node != "" || c.service == nil || c.service.frontendType == viaHostPort || c.service.ExternalTrafficLocal {
		return ""
	}
	isAdmitted := func(source netip.Addr) bool {
		f := c.ingressFlow
		f.Source = source
		return policy.Decide(c.cluster, f).Ingress.Allowed
	}
	if !isAdmitted(c.from.address) {
		return ""
	}
	for _, n := range c.cluster.Nodes {
		mayForward := n.Name != c.to.node && (n.Name == c.dnatNode || c.hasUnknownEntryNode())
		if mayForward && !isAdmitted(Snapshot{Cluster: c.cluster}.nodeAddress(n.Name, c.from.address)) {
			return fmt.Sprintf("the policies admit %s, but node %s replaces that IP with its own: %s", c.from.address, n.Name, c.service.snatAdvice())
		}
	}
	return ""
}

// snatAdvice says how to admit a client whose IP a node replaces.
func (s *Service) snatAdvice() string {
	if s.IsProxied {
		return frontend.ProxyFix
	}
	advice := fmt.Sprintf("set externalTrafficPolicy: Local on Service %s", s)
	if s.IsLoadBalancer {
		advice += ", unless its load balancer is a proxy"
	}
	return advice
}
