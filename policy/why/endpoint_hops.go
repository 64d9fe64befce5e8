package why

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/policy"
)

// sourceHop returns the hop for the connection's source.
func (c *connectionPath) sourceHop(h agentResponses) Station {
	s := Station{Kind: Source, Node: c.from.node, Verdict: Passes, Says: c.from.String()}
	for _, end := range []endpoint{c.from, c.to} {
		if h.gaps.mayBeUnreadable(end) {
			s.markDiverted(s.addNote("%s may belong to a pod, Service or node that you may not read", end.address))
			return s
		}
	}
	if c.sentFrom.IsValid() && c.sentFrom != c.from.address {
		s.addNote("%s sends it from its secondary address %s", c.from.node, c.sentFrom)
	}
	switch a := h.first(); {
	case c.assumption != "":
		s.markDiverted(s.addNote("%s", c.assumption))
	case c.from.isAPIServerPlaceholder():
		s.markUnclear(s.addNote(apiServerUnknownNote))
	case c.from.isPlaceholder():
		s.markUnclear(s.addNote("you may not read namespace %s, so its pods and egress policies were not checked", c.from.pod.Namespace))
	case c.from.node == "":
		s.Says += " is outside the cluster; its path to the node was not checked"
		s.markUnclear("")
		if c.from.address.IsPrivate() {
			s.addNote("if a pod forwards this traffic without masquerading it, that pod's node drops it as spoofed")
		}
	case !a.hasNodeChecks():
		s.markUnclear("")
	default:
		s.applyChecks(a, agentapi.CheckSource)
		c.verifyPod(&s, c.from, a.Passage.SourcePod, a.Report)
	}
	return s
}

// verifyPod adds findings about the pod of endpoint p to the hop s. It checks that the pod is the one to which the
// node's CNI assigned the IP (attachedPod), that the IP is in the node's pod CIDRs, and that the node's report has no
// errors about the pod.
func (c *connectionPath) verifyPod(s *Station, p endpoint, attachedPod string, r *agentapi.Report) {
	if p.pod == nil || p.pod.HostNetwork {
		return
	}
	switch {
	case attachedPod == "":
		if reason := s.addNote("Kith did not attach %s; if it predates Kith, recreate it", p.pod); s.Verdict != Stops {
			s.markDiverted(reason)
		}
	case attachedPod != p.pod.String():
		s.markDiverted(s.addNote("on %s, %s belongs to pod %s", p.node, p.address, attachedPod))
	case c.outsidePodCIDR(p):
		reason := s.addNote("%s is outside the pod CIDR of %s; recreate the pod", p, p.node)
		if s.markUnclear(reason); s.Kind == Destination && c.usesTunnel() {
			s.markStopped(reason)
		}
	}
	if r == nil {
		return
	}
	for _, problem := range r.Diagnostics {
		if problem.Severity == agentapi.SeverityError && problem.Object == "pod "+p.pod.String() {
			s.markUnclear(fmt.Sprintf("%s reports %s for %s: %s", p.node, problem.Code, p.pod, problem.Detail))
		}
	}
}

func (c *connectionPath) outsidePodCIDR(p endpoint) bool {
	return slices.ContainsFunc(c.cluster.Nodes, func(n policy.Node) bool {
		return n.Name == p.node && !slices.ContainsFunc(n.PodCIDRs, func(cidr netip.Prefix) bool { return cidr.Contains(p.address) })
	})
}

// serviceHop returns the hop for a Service or hostPort.
func (c *connectionPath) serviceHop(h agentResponses) Station {
	s := Station{Kind: Balancing, Verdict: Passes}
	backend := fmt.Sprintf("%s port %s", c.to, Port{Number: c.ingressFlow.Port, Protocol: c.ingressFlow.Protocol})
	switch p := c.service.port; c.service.frontendType {
	case viaHeadless:
		s.Says = fmt.Sprintf("%s is headless: its name resolves to %s", c.service.Service, c.to)
		i := slices.IndexFunc(c.service.Ports, func(other ServicePort) bool {
			return other.Number == p.Number && other.Target != strconv.Itoa(int(p.Number))
		})
		if c.service.usesPodPort && i >= 0 {
			s.Notes = append(s.Notes, fmt.Sprintf("clients connect to port %d of the pod: a headless Service does not apply its targetPort, %s", p.Number, c.service.Ports[i].Target))
		}
	case viaHostPort:
		s.Says = fmt.Sprintf("hostPort %d of node %s → %s", p.Node, c.service.node, backend)
	case viaNodePort:
		s.Says = fmt.Sprintf("NodePort %d of node %s → %s port %s → %s", p.Node, c.service.node, c.service.Service, p, backend)
	default:
		s.Says = fmt.Sprintf("%s port %s → %s", c.service.Service, p, backend)
	}
	if c.ingressFlow.Source != c.from.address && c.to.node != "" {
		s.addNote("after SNAT, policies see the node IP %s as the source", c.ingressFlow.Source)
	}
	if c.dnatNode != "" {
		c.verifyDNATNode(&s, h)
	}
	if c.hasUnknownEntryNode() {
		effect := "pods see that node's address"
		if c.service.OuterNearOnly {
			effect = "may change the client's IP and the port"
		}
		s.markDiverted(s.addNote("the load balancer of Service %s chooses a node, and %s", c.service.Service, effect))
		if port := c.service.port.Node; port != 0 {
			s.addNote("to check the pods' policies, trace a NodePort, such as node/NAME:%d", port)
		}
	}
	return s
}

// verifyDNATNode adds to the hop s the agent's checks from the node that performs the Service's DNAT.
func (c *connectionPath) verifyDNATNode(s *Station, h agentResponses) {
	a := h.byNode(c.dnatNode)
	s.Node = c.dnatNode
	s.applyChecks(a, agentapi.CheckNAT)
	switch {
	case len(s.Checks) == 0: // the agent stopped before it checked NAT
		s.markUnclear("")
	case s.Verdict != Stops:
	case c.service.frontendType == viaExternalIP:
		s.markDiverted(s.addNote("the node does not translate %s itself, and the load balancer was not checked", c.dialedAddr))
	case c.dialsAddressBehindNAT():
		s.markDiverted(s.addNote("%s is on no interface, so a NAT may translate it: trace node/%s", c.dialedAddr.Addr(), c.dnatNode))
	case c.service.frontendType == viaHostPort:
		s.addNote("recreate the pod if its hostPort rules are not restored")
	case !slices.ContainsFunc(c.cluster.Nodes, func(n policy.Node) bool { return slices.Contains(n.All(), c.dialedAddr.Addr()) }) && c.service.frontendType == viaNodePort:
		s.addNote("kube-proxy serves NodePorts on a secondary address only if its nodePortAddresses contain it")
	default:
		s.addNote("check kube-proxy on %s", c.dnatNode)
	}
	if c.isRelayed() {
		s.applyChecks(a, agentapi.CheckRoute, agentapi.CheckFirewall, agentapi.CheckConntrack)
		h.markIfUnverified(s, a)
	}
}

// destinationHop returns the hop for the connection's destination.
func (c *connectionPath) destinationHop(h agentResponses) Station {
	s := Station{Kind: Destination, Node: c.to.node, Verdict: Passes, Says: c.to.String()}
	switch {
	case c.to.isAPIServerPlaceholder():
		s.markUnclear(s.addNote(apiServerUnknownNote))
		return s
	case c.to.isPlaceholder():
		s.markUnclear(s.addNote("you may not read namespace %s, so its pods and ingress policies were not checked", c.to.pod.Namespace))
		return s
	case h.gaps.mayBeUnreadable(c.to):
		s.Says = c.to.address.String()
		return s
	case c.to.unassignedKind != "":
		s.markStopped(fmt.Sprintf("no %s has the address %s", c.to.unassignedKind, c.to.address))
		return s
	case c.to.node == "":
		s.Says += " is outside the cluster"
		if c.from.node != "" {
			s.Says += "; only --probe can test whether it responds"
		}
		s.markUnclear("")
		return s
	}
	if c.to.pod != nil && !c.to.pod.Ready {
		s.addNote("%s", strings.TrimSuffix("the pod is not ready: "+c.to.pod.Unready, ": "))
	}
	if c.to.pod != nil && c.to.pod.HostNetwork {
		s.addNote("the pod uses hostNetwork, so no policy applies to it")
	}
	a := h.last()
	s.applyChecks(a, agentapi.CheckDestination)
	if a.hasNodeChecks() {
		c.verifyPod(&s, c.to, a.Passage.DestinationPod, a.Report)
	}
	if a.Passage != nil {
		c.verifyListener(&s, a.Passage.Listening)
	}
	return s
}

func (c *connectionPath) verifyListener(s *Station, listening *bool) {
	switch port := (Port{Number: c.ingressFlow.Port, Protocol: c.ingressFlow.Protocol}); {
	case port.Number == 0:
	case listening == nil:
		s.markUnclear(s.addNote("could not check whether a process listens on %s", port))
	case *listening:
		s.Says += fmt.Sprintf(" listens on %s", port)
		fromLocalPod := c.from.pod != nil && !c.from.pod.HostNetwork && c.from.node == c.to.node
		if fromLocalPod && c.to.pod == nil && port.Number == 53 {
			s.addNote("if the server is dnsmasq, its option local-service ignores this node's pods: see docs/operations/firewalls.md")
		}
	case c.to.pod == nil:
		s.Says += fmt.Sprintf(" does not listen on %s", port)
		s.markStopped(s.Says)
	default:
		s.Says += fmt.Sprintf(" does not listen on %s", port)
		s.markStopped(strings.TrimSuffix(s.Says+": "+c.to.pod.Unready, ": "))
		s.addNote("the pod declares %s", formatPodPorts(*c.to.pod))
	}
}
