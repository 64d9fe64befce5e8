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
func (c *course) departure(h heard) Station {
	s := Station{Kind: Source, Node: c.from.node, Verdict: Passes, Says: c.from.String()}
	for _, end := range []place{c.from, c.to} {
		if h.gaps.mayOwn(end) {
			s.divert(s.note("%s may belong to a pod, Service or node that you may not read", end.address))
			return s
		}
	}
	switch a := h.first(); {
	case c.from.hidden():
		s.doubt(s.note("you may not read namespace %s, so its pods and egress policies were not checked", c.from.pod.Namespace))
	case c.from.node == "":
		s.Says += " is outside the cluster; its path to the node was not checked"
		s.doubt("")
		if c.from.address.IsPrivate() {
			s.note("if a pod forwards this traffic without masquerading it, that pod's node drops it as spoofed")
		}
	case !a.verified():
		s.doubt("")
	default:
		s.verify(a, agentapi.CheckSource)
		c.verifyPod(&s, c.from, a.Passage.SourcePod, a.Report)
	}
	return s
}

// verifyPod checks that a pod from the API matches its node's CNI attachment, is within the node's pod CIDRs, and has
// no reported errors.
func (c *course) verifyPod(s *Station, p place, attached string, r *agentapi.Report) {
	if p.pod == nil || p.pod.HostNetwork {
		return
	}
	switch {
	case attached == "":
		if reason := s.note("Kith did not attach %s; if it predates Kith, recreate it", p.pod); s.Verdict != Stops {
			s.divert(reason)
		}
	case attached != p.pod.String():
		s.divert(s.note("on %s, %s belongs to pod %s", p.node, p.address, attached))
	case c.outsidePodCIDR(p):
		reason := s.note("%s is outside the pod CIDR of %s; recreate the pod", p, p.node)
		if s.doubt(reason); s.Kind == Destination && c.tunnelled() {
			s.stop(reason)
		}
	}
	if r == nil {
		return
	}
	for _, problem := range r.Diagnostics {
		if problem.Severity == agentapi.SeverityError && problem.Object == "pod "+p.pod.String() {
			s.doubt(fmt.Sprintf("%s reports %s for %s: %s", p.node, problem.Code, p.pod, problem.Detail))
		}
	}
}

func (c *course) outsidePodCIDR(p place) bool {
	return slices.ContainsFunc(c.world.Nodes, func(n policy.Node) bool {
		return n.Name == p.node && !slices.ContainsFunc(n.PodCIDRs, func(cidr netip.Prefix) bool { return cidr.Contains(p.address) })
	})
}

// serviceHop returns the hop for a Service or hostPort.
func (c *course) balancing(h heard) Station {
	s := Station{Kind: Balancing, Verdict: Passes}
	backend := fmt.Sprintf("%s port %s", c.to, Port{Number: c.in.Port, Protocol: c.in.Protocol})
	switch p := c.via.port; c.via.entrance {
	case byPods:
		s.Says = fmt.Sprintf("%s is headless: its name resolves to %s", c.via.Service, c.to)
		i := slices.IndexFunc(c.via.Ports, func(other ServicePort) bool {
			return other.Number == p.Number && other.Target != strconv.Itoa(int(p.Number))
		})
		if c.via.direct && i >= 0 {
			s.Notes = append(s.Notes, fmt.Sprintf("clients connect to port %d of the pod: a headless Service does not apply its targetPort, %s", p.Number, c.via.Ports[i].Target))
		}
	case byHostPort:
		s.Says = fmt.Sprintf("hostPort %d of node %s → %s", p.Node, c.via.node, backend)
	case byNodePort:
		s.Says = fmt.Sprintf("NodePort %d of node %s → %s port %s → %s", p.Node, c.via.node, c.via.Service, p, backend)
	default:
		s.Says = fmt.Sprintf("%s port %s → %s", c.via.Service, p, backend)
	}
	if c.in.Source != c.from.address {
		s.note("after SNAT, policies see the node IP %s as the source", c.in.Source)
	}
	if c.entry != "" {
		c.verifyEntry(&s, h)
	}
	return s
}

// verifyDNATNode adds the checks of the node that performs the DNAT.
func (c *course) verifyEntry(s *Station, h heard) {
	a := h.of(c.entry)
	s.Node = c.entry
	s.verify(a, agentapi.CheckNAT)
	switch {
	case len(s.Checks) == 0: // the agent stopped before it checked NAT
		s.doubt("")
	case s.Verdict != Stops:
	case c.via.entrance == byOuter:
		s.divert(s.note("the node does not translate %s itself, and the load balancer was not checked", c.dialed))
	case c.via.entrance == byHostPort:
		s.note("recreate the pod if its hostPort rules are not restored")
	default:
		s.note("check kube-proxy on %s", c.entry)
	}
	if c.relayed() {
		s.verify(a, agentapi.CheckRoute, agentapi.CheckFirewall, agentapi.CheckConntrack)
		h.explainUnverified(s, a)
	}
}

// destinationHop returns the hop for the connection's destination.
func (c *course) arrival(h heard) Station {
	s := Station{Kind: Destination, Node: c.to.node, Verdict: Passes, Says: c.to.String()}
	switch {
	case c.to.hidden():
		s.doubt(s.note("you may not read namespace %s, so its pods and ingress policies were not checked", c.to.pod.Namespace))
		return s
	case h.gaps.mayOwn(c.to):
		s.Says = c.to.address.String()
		return s
	case c.to.free != "":
		s.stop(fmt.Sprintf("no %s has the address %s", c.to.free, c.to.address))
		return s
	case c.to.node == "":
		s.Says += " is outside the cluster; only --probe can test whether it responds"
		s.doubt("")
		return s
	}
	if c.to.pod != nil && !c.to.pod.Ready {
		s.note("%s", strings.TrimSuffix("the pod is not ready: "+c.to.pod.Unready, ": "))
	}
	if c.to.pod != nil && c.to.pod.HostNetwork {
		s.note("the pod uses hostNetwork, so no policy applies to it")
	}
	a := h.last()
	s.verify(a, agentapi.CheckDestination)
	if a.verified() {
		c.verifyPod(&s, c.to, a.Passage.DestinationPod, a.Report)
	}
	if a.Passage != nil {
		c.verifyListener(&s, a.Passage.Listening)
	}
	return s
}

func (c *course) verifyListener(s *Station, listening *bool) {
	switch port := (Port{Number: c.in.Port, Protocol: c.in.Protocol}); {
	case port.Number == 0:
	case listening == nil:
		s.doubt(s.note("could not check whether a process listens on %s", port))
	case *listening:
		s.Says += fmt.Sprintf(" listens on %s", port)
	case c.to.pod == nil:
		s.Says += fmt.Sprintf(" does not listen on %s", port)
		s.stop(s.Says)
	default:
		s.Says += fmt.Sprintf(" does not listen on %s", port)
		s.stop(strings.TrimSuffix(s.Says+": "+c.to.pod.Unready, ": "))
		s.note("the pod declares %s", portsOf(*c.to.pod))
	}
}
