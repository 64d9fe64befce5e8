package frontend

import (
	"fmt"
	"net/netip"
	"slices"

	"go4.org/netipx"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/peercidrs"
)

// NodeDependenceFix says how to make a verdict independent of the receiving node. ProxyFix replaces it if the Service's
// status indicates a proxy, and also works if that indication is wrong.
const (
	NodeDependenceFix = "admit the nodes and all clients of the Service; to restrict the clients, " +
		"set externalTrafficPolicy: Local and admit their IPs, unless the load balancer is a proxy"
	ProxyFix = "admit the nodes and all outside IPs, and restrict the clients at the load balancer, " +
		"because the Service's status indicates a proxy, which hides their IPs"
)

// Fix returns the advice for a NodeDependence of the port.
func (p Port) Fix() string {
	if p.IsProxied {
		return ProxyFix
	}
	return NodeDependenceFix
}

// NodeDependence is a port on which an outside client's verdict depends on the node that receives the connection.
type NodeDependence struct {
	Port
	Pod identity.Pod
	// Policies isolate the pod. The first has a rule that admits nodes or outside clients to the port.
	Policies []policy.Name
	// Effect continues a sentence about the first policy.
	Effect string
	// DeniesNodes is set if the policies deny a known node.
	DeniesNodes bool
}

// NodeDependences returns the ports whose verdicts depend on the receiving node. It reads only NetworkPolicies, because
// an ingress rule of a ClusterNetworkPolicy matches only pods.
func NodeDependences(c policy.Cluster, ports []Port) (all []NodeDependence) {
	if len(c.Nodes) == 1 || !slices.ContainsFunc(ports, Port.IsForwarded) {
		return nil
	}
	podRange := EstimatePodRange(c, nil)
	for _, port := range ports {
		for _, pod := range c.Pods {
			if !port.IsForwarded() || port.TargetPortOn(pod) == 0 {
				continue
			}
			a := ingressAnalysis{Cluster: c, port: port, pod: pod, podRange: slices.Clip(podRange)}
			a.addPolicies()
			if found, family := a.firstDependence(); found != independent {
				all = append(all, NodeDependence{port, pod, a.isolating, a.describe(found, family), len(a.deniedNodes(family)) > 0})
				break
			}
		}
	}
	return all
}

// ingressAnalysis collects the IPs that a pod's policies admit to one port.
type ingressAnalysis struct {
	policy.Cluster
	port      Port
	pod       identity.Pod
	podRange  []netip.Prefix
	isolating []policy.Name
	admitted  netipx.IPSetBuilder
}

func (a *ingressAnalysis) addPolicies() {
	var others []policy.Name
	for _, p := range a.Policies {
		if p.Tier != policy.NetworkPolicy || p.Ingress == nil || !p.Selects(a.pod.Namespace, nil, labels.Set(a.pod.Labels)) {
			continue
		}
		var blocks []policy.IPBlock
		for _, rule := range *p.Ingress {
			if rule.AllPorts || slices.ContainsFunc(rule.Ports, a.isTarget) {
				blocks = append(blocks, a.blocksOf(rule)...)
			}
		}
		for _, b := range blocks {
			a.addBlock(b)
		}
		if len(blocks) > 0 {
			a.isolating = append(a.isolating, p.Key())
		} else {
			others = append(others, p.Key())
		}
	}
	a.isolating = append(a.isolating, others...)
}

func (a *ingressAnalysis) isTarget(p policy.Port) bool {
	number := a.port.TargetPortOn(a.pod)
	if p.Protocol != a.port.Target.Protocol {
		return false
	}
	if p.Name != "" {
		return slices.Contains(identity.PortNumbers(a.pod.Ports, p.Protocol, p.Name), number)
	}
	return p.First <= number && number <= p.Last
}

// blocksOf returns the IPs that a rule admits regardless of labels.
func (a *ingressAnalysis) blocksOf(rule policy.Rule) (all []policy.IPBlock) {
	if rule.AllPeers {
		return []policy.IPBlock{{CIDR: netip.MustParsePrefix("0.0.0.0/0")}, {CIDR: netip.MustParsePrefix("::/0")}}
	}
	for _, peer := range rule.Peers {
		if peer.Block != nil {
			all = append(all, *peer.Block)
		}
	}
	if rule.HasAPIServerPeer() {
		for _, ip := range a.APIServerSources() {
			all = append(all, policy.IPBlock{CIDR: netip.PrefixFrom(ip, ip.BitLen())})
		}
	}
	return all
}

func (a *ingressAnalysis) addBlock(b policy.IPBlock) {
	var block netipx.IPSetBuilder
	block.AddPrefix(b.CIDR)
	for _, except := range b.Except {
		block.RemovePrefix(except)
	}
	a.admitted.AddSet(setOf(&block))
	if len(b.Except) == 1 && a.mayBePodRange(b.Except[0]) {
		a.podRange = append(a.podRange, b.Except[0])
	}
}

// mayBePodRange reports whether the only exception of an ipBlock may be the real pod range, which its author knows
// better than the estimate does.
func (a *ingressAnalysis) mayBePodRange(except netip.Prefix) bool {
	const longestIPv4Range, longestIPv6Range = 22, 62
	isLarge := except.Bits() <= longestIPv4Range || except.Addr().Is6() && except.Bits() <= longestIPv6Range
	return slices.ContainsFunc(a.podRange, except.Overlaps) || len(a.Nodes) == 0 && isLarge && hasPrivateIPs(except)
}

func hasPrivateIPs(p netip.Prefix) bool {
	return p.Addr().IsPrivate() || slices.ContainsFunc(peercidrs.PrivateRanges(), p.Overlaps)
}

// externalRanges returns the part of some networks that hosts outside the pod network can have, in the family of
// familyOf.
func (a *ingressAnalysis) externalRanges(networks []netip.Prefix, familyOf netip.Addr) *netipx.IPSetBuilder {
	var b netipx.IPSetBuilder
	for _, p := range networks {
		if p.Addr().Is4() == familyOf.Is4() {
			b.AddPrefix(p)
		}
	}
	for _, p := range a.podRange {
		b.RemovePrefix(p)
	}
	for _, unrouted := range []string{"0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/3", "::/3", "fe00::/7"} {
		b.RemovePrefix(netip.MustParsePrefix(unrouted))
	}
	return &b
}

// dependence is the reason why the receiving node matters.
type dependence int

const (
	independent dependence = iota
	// The nodes are unknown.
	admitsSomeIPs
	admitsOnlySourceRanges
	// The nodes are known.
	admitsNodesButNotAllClients
	admitsSomeNodes
	admitsOnlyClients
)

// firstDependence returns the dependence of the first IP family that has one, and that family.
func (a *ingressAnalysis) firstDependence() (dependence, netip.Addr) {
	families := a.port.Families
	if len(families) == 0 {
		families = []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()}
	}
	for _, family := range families {
		if found := a.dependenceIn(family); found != independent {
			return found, family
		}
	}
	return independent, netip.Addr{}
}

func (a *ingressAnalysis) deniedNodes(family netip.Addr) []netip.Addr {
	return slices.DeleteFunc(NodeSourceIPs(a.Nodes, family), setOf(&a.admitted).Contains)
}

func (a *ingressAnalysis) dependenceIn(family netip.Addr) dependence {
	admitted, nodes := setOf(&a.admitted), NodeSourceIPs(a.Nodes, family)
	deniedNodes := a.deniedNodes(family)
	clients := a.externalRanges(a.port.ClientRanges(family), family)
	admitsClients := setOf(clients).Overlaps(admitted)
	clients.RemoveSet(admitted)
	deniesClients := len(setOf(clients).Ranges()) > 0
	switch {
	case len(a.Nodes) == 0:
		networks := setOf(a.externalRanges(admitted.Prefixes(), family)).Prefixes()
		if len(networks) > 0 && deniesClients {
			return admitsSomeIPs
		}
		others := a.externalRanges(networks, family)
		others.RemoveSet(setOf(a.externalRanges(a.port.ClientRanges(family), family)))
		mayAdmitNodes := len(setOf(others).Ranges()) > 0 || slices.ContainsFunc(networks, hasPrivateIPs)
		if admitsClients && !mayAdmitNodes {
			return admitsOnlySourceRanges
		}
	case len(nodes) == 0: // the cluster lacks this family
	case len(deniedNodes) == 0:
		if deniesClients {
			return admitsNodesButNotAllClients
		}
	case len(deniedNodes) < len(nodes):
		return admitsSomeNodes
	case admitsClients:
		return admitsOnlyClients
	}
	return independent
}

// describe returns the text of NodeDependence.Effect.
func (a *ingressAnalysis) describe(d dependence, family netip.Addr) string {
	const onlyOwnNode = "a client passes only if the node that receives it runs the pod"
	var admittedPeers, outcome string
	switch d {
	case independent:
		return ""
	case admitsSomeIPs:
		admittedPeers, outcome = "only some IPs", "the policy sees a client's IP only if the receiving node runs the pod, and otherwise that node's IP"
	case admitsOnlySourceRanges:
		admittedPeers, outcome = "only the Service's source ranges", onlyOwnNode
	case admitsNodesButNotAllClients:
		admittedPeers, outcome = "the nodes, but not all outside clients,", "the other clients pass unless the node that receives them runs the pod"
	case admitsSomeNodes:
		admittedPeers, outcome = "only some nodes", fmt.Sprintf("every client passes through those nodes, and none is forwarded by %s", a.deniedNodes(family)[0])
	case admitsOnlyClients:
		admittedPeers, outcome = "outside clients, but no node,", onlyOwnNode
	}
	return fmt.Sprintf("admits %s to %d/%s over %s, and Service %s has externalTrafficPolicy: Cluster, so %s",
		admittedPeers, a.port.TargetPortOn(a.pod), a.port.Target.Protocol, phrase.Family(family), a.port.Name(), outcome)
}
