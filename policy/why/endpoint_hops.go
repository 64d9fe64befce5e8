package why

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
)

// sourceHop returns the hop for the connection's source.
func (c *connectionPath) sourceHop(h agentResponses) Hop {
	s := Hop{Kind: HopSource, Node: c.from.node, Verdict: Passes, Summary: c.from.String()}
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
	case c.from.node == "" && a.guardCause() == compile.CleartextIn: // such as an IP of a deleted Node's pod CIDR
		s.Summary += " is on no Node"
		s.markUnclear("")
	case c.from.node == "":
		s.Summary += " is outside the cluster; its path to the node was not checked"
		s.markUnclear("")
		if c.from.address.IsPrivate() {
			s.addNote("if a pod forwards this traffic without masquerading it, that pod's node drops it as spoofed")
		}
	case c.to.node != "" && c.to.node != c.from.node && c.isFromDeletedNode(h.gaps):
		s.markBlocked(s.addNote("the Node %s was deleted, so it has no tunnel: recreate the pod on another node", c.from.node))
	case !a.hasNodeChecks():
		s.markUnclear("")
	default:
		s.applyChecks(a, agentapi.CheckSource)
		c.verifyPod(&s, c.from, a.NodeTrace.SourcePod, a.Report)
	}
	return s
}

// verifyPod adds findings about the pod of endpoint p to the hop s. It checks that the pod is the one to which the
// node's CNI assigned the IP (attachedPod), that the IP is in the node's pod CIDRs, and that the node's report has no
// errors about the pod.
func (c *connectionPath) verifyPod(s *Hop, p endpoint, attachedPod string, r *agentapi.Report) {
	if p.pod == nil || p.pod.HostNetwork {
		return
	}
	switch {
	case attachedPod == "":
		if reason := s.addNote("Kith did not attach %s; if it predates Kith, recreate it", p.pod); s.Verdict != Blocked {
			s.markDiverted(reason)
		}
	case attachedPod != p.pod.String():
		s.markDiverted(s.addNote("on %s, %s belongs to pod %s", p.node, p.address, attachedPod))
	case c.outsidePodCIDR(p):
		reason := s.addNote("%s is outside the pod CIDR of %s; recreate the pod", p, p.node)
		if s.markUnclear(reason); s.Kind == HopDestination && c.usesTunnel() {
			s.markBlocked(reason)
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

// destinationHop returns the hop for the connection's destination.
func (c *connectionPath) destinationHop(h agentResponses) Hop {
	s := Hop{Kind: HopDestination, Node: c.to.node, Verdict: Passes, Summary: c.to.String()}
	switch {
	case c.to.isAPIServerPlaceholder():
		s.markUnclear(s.addNote(apiServerUnknownNote))
		return s
	case c.to.isPlaceholder():
		s.markUnclear(s.addNote("you may not read namespace %s, so its pods and ingress policies were not checked", c.to.pod.Namespace))
		return s
	case h.gaps.mayBeUnreadable(c.to):
		s.Summary = c.to.address.String()
		return s
	case c.to.unassignedKind != "":
		s.markBlocked(fmt.Sprintf("no %s has the address %s", c.to.unassignedKind, c.to.address))
		return s
	case c.to.node == "" && h.first().isDroppedInPodRange():
		s.Summary += " is in the cluster's pod range, but on no Node"
		s.markBlocked(s.Summary)
		return s
	case c.to.node == "":
		s.Summary += " is outside the cluster"
		if c.from.node != "" {
			s.summaryAfterProbe = s.Summary
			s.Summary += "; only --probe can test whether it responds"
		}
		s.markUnclear("")
		return s
	}
	if c.to.pod != nil && !c.to.pod.Ready {
		s.addNote("%s", strings.TrimSuffix("the pod is not ready: "+c.to.pod.NotReadyReason, ": "))
	}
	if c.to.pod != nil && c.to.pod.HostNetwork {
		s.addNote("the pod uses hostNetwork, so no policy applies to it")
	}
	a := h.last()
	s.applyChecks(a, agentapi.CheckDestination)
	if a.hasNodeChecks() {
		c.verifyPod(&s, c.to, a.NodeTrace.DestinationPod, a.Report)
	}
	if a.NodeTrace != nil {
		c.verifyListener(&s, a.NodeTrace)
	}
	return s
}

func (c *connectionPath) verifyListener(s *Hop, p *agentapi.NodeTrace) {
	switch port := (Port{Number: c.ingressFlow.Port, Protocol: c.ingressFlow.Protocol}); {
	case port.Number == 0:
	case p.Listening == nil:
		s.markUnclear(s.addNote("could not check whether a process listens on %s", port))
	case *p.Listening:
		s.Summary += fmt.Sprintf(" listens on %s", port)
		fromLocalPod := c.from.pod != nil && !c.from.pod.HostNetwork && c.from.node == c.to.node
		if fromLocalPod && c.to.pod == nil && port.Number == 53 {
			s.addNote("if the server is dnsmasq, its option local-service ignores this node's pods: see docs/operations/firewalls.md")
		}
	case len(p.ListensOn) > 0:
		s.Summary += fmt.Sprintf(" does not listen on %s at that IP, only on %s", port, phrase.List(p.ListensOn, len(p.ListensOn)))
		if bound := familiesOf(p.ListensOn); !slices.Contains(bound, familyOf(c.to.address)) {
			s.Summary += fmt.Sprintf(", which is %s", bound[0])
		}
		s.markBlocked(s.Summary)
	case c.to.pod == nil:
		s.Summary += fmt.Sprintf(" does not listen on %s", port)
		s.markBlocked(s.Summary)
	default:
		s.Summary += fmt.Sprintf(" does not listen on %s", port)
		s.markBlocked(strings.TrimSuffix(s.Summary+": "+c.to.pod.NotReadyReason, ": "))
		s.addNote("the pod declares %s", formatPodPorts(*c.to.pod))
	}
}
