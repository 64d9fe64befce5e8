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
func (c *connectionPath) sourceHop(agents agentResponses) Hop {
	hop := Hop{Kind: HopSource, Node: c.from.node, Verdict: Passes, Summary: c.from.String()}
	for _, end := range []endpoint{c.from, c.to} {
		if agents.gaps.mayBeUnreadable(end) {
			hop.markDiverted(hop.addNote("%s may belong to a pod, Service or node that you may not read", end.address))
			return hop
		}
	}
	if c.sentFrom.IsValid() && c.sentFrom != c.from.address {
		hop.addNote("%s sends it from its secondary address %s", c.from.node, c.sentFrom)
	}
	switch response := agents.first(); {
	case c.assumption != "":
		hop.markDiverted(hop.addNote("%s", c.assumption))
	case c.from.isAPIServerPlaceholder():
		hop.markUnclear(hop.addNote(apiServerUnknownNote))
	case c.from.isPlaceholder():
		hop.markUnclear(hop.addNote("you may not read namespace %s, so its pods and egress policies were not checked", c.from.pod.Namespace))
	case c.from.node == "" && response.guardCause() == compile.CleartextIn: // such as an IP of a deleted Node's pod CIDR
		hop.Summary += " is on no Node"
		hop.markUnclear("")
	case c.from.node == "":
		hop.Summary += " is outside the cluster; its path to the node was not checked"
		hop.markUnclear("")
		if c.from.address.IsPrivate() {
			hop.addNote("if a pod forwards this traffic without masquerading it, that pod's node drops it as spoofed")
		}
	case c.to.node != "" && c.to.node != c.from.node && c.isFromDeletedNode(agents.gaps):
		hop.markBlocked(hop.addNote("the Node %s was deleted, so it has no tunnel: recreate the pod on another node", c.from.node))
	case !response.hasNodeChecks():
		hop.markUnclear("")
	default:
		hop.applyChecks(response, agentapi.CheckSource)
		c.verifyPod(&hop, c.from, response.NodeTrace.SourcePod, response.Report)
	}
	return hop
}

// verifyPod adds findings about the pod of endpoint e to hop. It checks that the pod is the one to which the
// node's CNI assigned the IP (attachedPod), that the IP is in the node's pod CIDRs, and that the node's report has no
// errors about the pod.
func (c *connectionPath) verifyPod(hop *Hop, e endpoint, attachedPod string, r *agentapi.Report) {
	if e.pod == nil || e.pod.HostNetwork {
		return
	}
	switch {
	case attachedPod == "":
		if reason := hop.addNote("Kith did not attach %s; if it predates Kith, recreate it", e.pod); hop.Verdict != Blocked {
			hop.markDiverted(reason)
		}
	case attachedPod != e.pod.String():
		hop.markDiverted(hop.addNote("on %s, %s belongs to pod %s", e.node, e.address, attachedPod))
	case c.outsidePodCIDR(e):
		reason := hop.addNote("%s is outside the pod CIDR of %s; recreate the pod", e, e.node)
		if hop.markUnclear(reason); hop.Kind == HopDestination && c.usesTunnel() {
			hop.markBlocked(reason)
		}
	}
	if r == nil {
		return
	}
	for _, problem := range r.Diagnostics {
		if problem.Severity == agentapi.SeverityError && problem.Object == "pod "+e.pod.String() {
			hop.markUnclear(fmt.Sprintf("%s reports %s for %s: %s", e.node, problem.Code, e.pod, problem.Detail))
		}
	}
}

func (c *connectionPath) outsidePodCIDR(e endpoint) bool {
	return slices.ContainsFunc(c.cluster.Nodes, func(n policy.Node) bool {
		return n.Name == e.node && !slices.ContainsFunc(n.PodCIDRs, func(cidr netip.Prefix) bool { return cidr.Contains(e.address) })
	})
}

// destinationHop returns the hop for the connection's destination.
func (c *connectionPath) destinationHop(agents agentResponses) Hop {
	hop := Hop{Kind: HopDestination, Node: c.to.node, Verdict: Passes, Summary: c.to.String()}
	switch {
	case c.to.isAPIServerPlaceholder():
		hop.markUnclear(hop.addNote(apiServerUnknownNote))
		return hop
	case c.to.isPlaceholder():
		hop.markUnclear(hop.addNote("you may not read namespace %s, so its pods and ingress policies were not checked", c.to.pod.Namespace))
		return hop
	case agents.gaps.mayBeUnreadable(c.to):
		hop.Summary = c.to.address.String()
		return hop
	case c.to.unassignedKind != "":
		hop.markBlocked(fmt.Sprintf("no %s has the address %s", c.to.unassignedKind, c.to.address))
		return hop
	case c.to.node == "" && agents.first().isDroppedInPodRange():
		hop.Summary += " is in the cluster's pod range, but on no Node"
		hop.markBlocked(hop.Summary)
		return hop
	case c.to.node == "":
		hop.Summary += " is outside the cluster"
		if c.from.node != "" {
			hop.summaryAfterProbe = hop.Summary
			hop.Summary += "; only --probe can test whether it responds"
		}
		hop.markUnclear("")
		return hop
	}
	if c.to.pod != nil && !c.to.pod.Ready {
		hop.addNote("%s", strings.TrimSuffix("the pod is not ready: "+c.to.pod.NotReadyReason, ": "))
	}
	if c.to.pod != nil && c.to.pod.HostNetwork {
		hop.addNote("the pod uses hostNetwork, so no policy applies to it")
	}
	response := agents.last()
	hop.applyChecks(response, agentapi.CheckDestination)
	if response.hasNodeChecks() {
		c.verifyPod(&hop, c.to, response.NodeTrace.DestinationPod, response.Report)
	}
	if response.NodeTrace != nil {
		c.verifyListener(&hop, response.NodeTrace)
	}
	return hop
}

func (c *connectionPath) verifyListener(hop *Hop, trace *agentapi.NodeTrace) {
	switch port := (Port{Number: c.ingressFlow.Port, Protocol: c.ingressFlow.Protocol}); {
	case port.Number == 0:
	case trace.Listening == nil:
		hop.markUnclear(hop.addNote("could not check whether a process listens on %s", port))
	case *trace.Listening:
		hop.Summary += fmt.Sprintf(" listens on %s", port)
		fromLocalPod := c.from.pod != nil && !c.from.pod.HostNetwork && c.from.node == c.to.node
		if fromLocalPod && c.to.pod == nil && port.Number == 53 {
			hop.addNote("if the server is dnsmasq, its option local-service ignores this node's pods: see docs/operations/firewalls.md")
		}
	case len(trace.ListensOn) > 0:
		hop.Summary += fmt.Sprintf(" does not listen on %s at that IP, only on %s", port, phrase.List(trace.ListensOn, len(trace.ListensOn)))
		if bound := familiesOf(trace.ListensOn); !slices.Contains(bound, familyOf(c.to.address)) {
			hop.Summary += fmt.Sprintf(", which is %s", bound[0])
		}
		hop.markBlocked(hop.Summary)
	case c.to.pod == nil:
		hop.Summary += fmt.Sprintf(" does not listen on %s", port)
		hop.markBlocked(hop.Summary)
	default:
		hop.Summary += fmt.Sprintf(" does not listen on %s", port)
		hop.markBlocked(strings.TrimSuffix(hop.Summary+": "+c.to.pod.NotReadyReason, ": "))
		hop.addNote("the pod declares %s", formatPodPorts(*c.to.pod))
	}
}
