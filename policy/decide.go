package policy

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
)

// Cluster is a snapshot of all the state that policy evaluation depends on.
type Cluster struct {
	Pods       []identity.Pod
	Namespaces []identity.Namespace
	Policies   []Policy
	Audited    []Policy // policies that are not enforced; only Audit and AllEnforced read them
	Nodes      []Node
	// DNS answers that pods received; a rule that names a domain matches only the IPs in these answers
	DNSAnswers []DNSAnswer
	// APIServer holds the TCP endpoints of the Service default/kubernetes.
	APIServer []netip.AddrPort
	// DNS is needed only if Pods may lack the cluster's DNS pods.
	DNS *ClusterDNS
	// IgnoreTenantAudit makes SeparateUnenforced apply [Policy.WithoutTenantAudit] to every policy.
	IgnoreTenantAudit bool
}

// Flow is a connection between its real endpoints: after Service DNAT and before masquerading. [EffectiveDestination]
// has the one exception.
type Flow struct {
	Source, Destination netip.Addr
	Protocol            identity.Protocol
	Port                uint16 // destination port, or 0 for a protocol without ports
	// Hairpin is true if the source connected to a Service that forwarded to Destination. It matters only if source and
	// destination are the same pod, because traffic to a pod's own IP never leaves the pod.
	Hairpin bool
	// Untracked is true if the destination is on the source pod's node, and that node exempts it from conntrack.
	Untracked bool
}

// Verdict is the result of evaluating a flow. The flow is allowed only if both the egress and the ingress decision
// allow it.
type Verdict struct {
	Allowed         bool
	Egress, Ingress Decision
}

// Decision is the result of evaluating a flow in one direction: egress at the source or ingress at the destination.
type Decision struct {
	Direction Direction
	Allowed   bool
	Tier      string // deciding tier: Admin, NetworkPolicy or Baseline; empty if no tier decided
	Policy    Name   // policy of the deciding rule; zero if no rule decided
	Rule      int    // index of the deciding rule in Policy
	Reason    string // human-readable explanation, including any Pass rules that matched
}

// Decide is the reference evaluator: it returns the verdict that the policies of c require for f. Quoted text in this
// package's comments comes from the Kubernetes documentation of NetworkPolicy and ClusterNetworkPolicy.
//
// "For a connection from a source pod to a destination pod to be allowed, both the egress policy on the source pod and
// the ingress policy on the destination pod need to allow the connection."
func Decide(c Cluster, f Flow) Verdict {
	f.Source = c.ObservedSource(f.Source, f.Destination)
	src, dst := c.podWithIP(f.Source), c.podWithIP(f.Destination)
	if src != nil && dst != nil && src.Key() == dst.Key() && !f.Hairpin {
		return selfTrafficVerdict()
	}
	v := Verdict{
		Egress:  c.decideDirection(c.newFlowSide(Egress, src, dst, f), f),
		Ingress: c.decideDirection(c.newFlowSide(Ingress, src, dst, f), f),
	}
	v.Allowed = v.Egress.Allowed && v.Ingress.Allowed
	return v
}

// selfTrafficVerdict returns the verdict for a pod that connects directly to its own IP. "A Pod connecting to its own
// Pod IP is not subject to CNP. A Pod connecting to a Service IP that the service proxy load-balances back to the same
// Pod is subject to ClusterNetworkPolicy."
func selfTrafficVerdict() Verdict {
	const reason = "traffic from a pod to its own IP stays inside the pod: no policy applies"
	return Verdict{
		Allowed: true,
		Egress:  (&Decision{Direction: Egress}).allowWithReason(reason),
		Ingress: (&Decision{Direction: Ingress}).allowWithReason(reason),
	}
}

// flowSide is a flow seen from one endpoint: the subject, whose policies are evaluated, and its peer.
type flowSide struct {
	direction   Direction
	subject     *identity.Pod // nil if the endpoint is not a pod
	subjectAddr netip.Addr
	peer        *identity.Pod // nil if the peer is not a pod
	peerAddr    netip.Addr
	meshPeer    *Node // nil unless peerAddr is a mesh IP
}

// newFlowSide returns f as seen from its source (Egress) or its destination (Ingress). src and dst are its pods, or
// nil.
func (c Cluster) newFlowSide(d Direction, src, dst *identity.Pod, f Flow) flowSide {
	side := flowSide{direction: d, subject: src, subjectAddr: f.Source, peer: dst, peerAddr: f.Destination}
	if d == Ingress {
		side = flowSide{direction: d, subject: dst, subjectAddr: f.Destination, peer: src, peerAddr: f.Source}
	}
	side.meshPeer = c.nodeWithMeshIP(side.peerAddr)
	return side
}

// isHairpin reports whether the subject is its own peer, which happens when a pod connects to a Service that
// load-balances back to the same pod.
func (s flowSide) isHairpin() bool {
	return s.subject != nil && s.peer != nil && s.subject.Key() == s.peer.Key()
}

// decideDirection evaluates f for one direction. "Policy tiers are evaluated in the following order: Admin tier,
// NetworkPolicy tier, Baseline tier. If a given connection wasn't allowed or denied by any of the tiers, the default
// kubernetes policy is applied, which says that all pods can communicate with each other."
func (c Cluster) decideDirection(side flowSide, f Flow) Decision {
	d := Decision{Direction: side.direction}
	switch {
	case side.subject == nil:
		return d.allowWithReason(fmt.Sprintf("%s is not a pod: no policy applies", side.subjectAddr))
	case side.direction == Ingress && c.peerIsLocalNode(side):
		// Kubelet probes must keep working, and an ingress rule has no way to select a node. Egress has no such
		// exemption: "When a pod is isolated for egress, the only allowed connections from the pod are those allowed by
		// the egress list of some NetworkPolicy that applies to the pod for egress."
		return d.allowWithReason("a pod's own node may always reach it")
	}
	if d = c.evaluateClusterTier(d, Admin, side, f); d.hasDecidingTier() {
		return d
	}
	// The ClusterNetworkPolicy API specifies: "v1.NetworkPolicy always makes a final decision for selected pods.
	// Further evaluation only happens for Pods not selected by a v1.NetworkPolicy."
	if isolating := c.applicablePolicies(NetworkPolicy, side); len(isolating) > 0 {
		return c.evaluateNetworkPolicies(d, isolating, side, f)
	}
	if d = c.evaluateClusterTier(d, Baseline, side, f); d.hasDecidingTier() {
		return d
	}
	if d.Reason != "" {
		return d.allowWithReason(d.Reason + "and no policy after it decides")
	}
	return d.allowWithReason(fmt.Sprintf("no policy isolates %s for %s", side.subject.Key(), side.direction))
}

// evaluateClusterTier evaluates the ClusterNetworkPolicies of tier t, lowest priority value first and each policy's
// rules in order. The first matching rule accepts the flow, denies it, or passes it to the next tier.
func (c Cluster) evaluateClusterTier(d Decision, t Tier, side flowSide, f Flow) Decision {
	for _, p := range c.applicablePolicies(t, side) {
		for n, rule := range *p.RulesFor(side.direction) {
			matches := c.matchRule(p, rule, side, f)
			if !matches && c.deniesUnknownPod(rule, side, f) {
				d.Tier = t.String()
				d.Policy = p.Key()
				d.Rule = n
				d.Reason += describeRule(p, n, rule, side.direction) + unknownPodReason(side)
				return d
			}
			if !matches {
				if c.couldMatchByDomain(rule, side, f) {
					d.Reason += describeRule(p, n, rule, side.direction) + onlyResolvedIPs
				}
				continue
			}
			ruleText := describeRule(p, n, rule, side.direction)
			if rule.Action == Pass {
				// The API defines Pass as: "Skips all further ClusterNetworkPolicy rules in the current tier for the
				// selected traffic, and passes evaluation to the next tier."
				d.Reason += ruleText + " passes it on, "
				return d
			}
			d.Tier = t.String()
			d.Policy = p.Key()
			d.Rule = n
			d.Allowed = rule.Action == Accept
			d.Reason += ruleText + map[Action]string{Accept: " accepts it", Deny: " denies it"}[rule.Action]
			return d
		}
	}
	return d
}

// evaluateNetworkPolicies decides f for a pod that NetworkPolicies isolate. "The only allowed connections are those
// allowed by the rules of some NetworkPolicy that applies to the pod. The effects of those lists combine additively."
func (c Cluster) evaluateNetworkPolicies(d Decision, isolating []*Policy, side flowSide, f Flow) Decision {
	d.Tier = NetworkPolicy.String()
	if side.isHairpin() {
		return d.allowWithReason(d.Reason + "a pod may always reach itself")
	}
	unresolved := ""
	for _, p := range isolating {
		for n, rule := range *p.RulesFor(side.direction) {
			if c.matchRule(p, rule, side, f) {
				d.Policy, d.Rule = p.Key(), n
				return d.allowWithReason(d.Reason + describeRule(p, n, rule, side.direction))
			}
			if unresolved == "" && c.couldMatchByDomain(rule, side, f) && !c.peerIsInCluster(side) {
				unresolved = describeRule(p, n, rule, side.direction) + onlyResolvedIPs
			}
		}
	}
	d.Reason += unresolved + fmt.Sprintf("%s is isolated for %s by %s and no rule allows it", side.subject.Key(), side.direction, joinPolicyNames(isolating))
	return d
}

// allowWithReason marks d as allowed for the given reason, and returns a copy of d.
func (d *Decision) allowWithReason(reason string) Decision {
	d.Allowed, d.Reason = true, reason
	return *d
}

func (d Decision) hasDecidingTier() bool { return d.Tier != "" }

// describeRule returns a human-readable reference to rule n of p, such as "ingress rule 0 of shop/web".
func describeRule(p *Policy, n int, r Rule, d Direction) string {
	s := fmt.Sprintf("%s rule %d of %s", d, n, p.Key())
	if p.Tier != NetworkPolicy {
		s = p.Tier.String() + " " + s
	}
	switch {
	case strings.ContainsFunc(r.Name, func(c rune) bool { return !strconv.IsPrint(c) }):
		s += fmt.Sprintf(" (%q)", r.Name) // quoted, because a newline could forge a line of output
	case r.Name != "":
		s += fmt.Sprintf(" (%s)", r.Name)
	}
	return s
}

// applicablePolicies returns the policies of tier t that select the subject and cover its direction, in evaluation
// order. "By default, a pod is non-isolated; all connections are allowed. A pod is isolated if there is any
// NetworkPolicy that both selects the pod and has the direction in its policyTypes."
func (c Cluster) applicablePolicies(t Tier, side flowSide) []*Policy {
	ns, _ := c.findNamespace(side.subject.Namespace)
	var namespaceLabels labels.Labels // built once, and only for a tier that selects by them
	var out []*Policy
	for i := range c.Policies {
		p := &c.Policies[i]
		if p.Tier != t || p.RulesFor(side.direction) == nil {
			continue
		}
		if namespaceLabels == nil && t != NetworkPolicy {
			namespaceLabels = ns.LabelSet()
		}
		if p.Selects(ns.Name, namespaceLabels, labels.Set(side.subject.Labels)) {
			out = append(out, p)
		}
	}
	slices.SortFunc(out, func(p, q *Policy) int { return p.Compare(*q) })
	return out
}

// IsolatingPolicies returns the names of the NetworkPolicies that isolate the pod with IP a in direction d.
func (c Cluster) IsolatingPolicies(a netip.Addr, d Direction) []Name {
	side := flowSide{direction: d, subject: c.podWithIP(a)}
	if side.subject == nil {
		return nil
	}
	var names []Name
	for _, p := range c.applicablePolicies(NetworkPolicy, side) {
		names = append(names, p.Key())
	}
	return names
}

// peerIsLocalNode reports whether the peer is the node on which the subject runs.
func (c Cluster) peerIsLocalNode(side flowSide) bool {
	n, ok := c.nodeOwningPodIP(side.subjectAddr)
	return side.peer == nil && (IsNodeLocal(side.peerAddr) || ok && (n.hasAddr(side.peerAddr) || slices.Contains(n.SecondaryIPs, side.peerAddr)))
}

// IsNodeLocal reports whether a is a link-local IP, such as that of NodeLocal DNSCache. These IPs are not routed, so
// they belong to the pod's own node. The exception is 169.254.169.0/24, where cloud providers serve instance metadata.
func IsNodeLocal(a netip.Addr) bool {
	cloudMetadata := netip.PrefixFrom(netip.AddrFrom4([4]byte{169, 254, 169, 0}), 24)
	return a.IsLinkLocalUnicast() && !cloudMetadata.Contains(a)
}

// matchRule reports whether f matches both a peer and a port of r. An empty list matches nothing here, because the
// translation from API objects has already turned the API's empty lists into AllPeers or AllPorts.
func (c Cluster) matchRule(p *Policy, r Rule, side flowSide, f Flow) bool {
	if side.direction == Egress && c.IsToAPIServer(f) && r.MatchesAPIServerPort(f.Port) {
		return true
	}
	if side.direction == Egress && f.IsDNSCacheQuery() && c.ClusterDNS().IsMatchedBy(side.subject.Namespace, r, f.Protocol) {
		return true
	}
	byNumber := r.AllPorts || slices.ContainsFunc(r.Ports, func(port Port) bool { return port.Name == "" && matchPort(port, side, f) })
	if !byNumber && !slices.ContainsFunc(r.Ports, func(port Port) bool { return matchPort(port, side, f) }) {
		return false
	}
	// A domain name has no named ports, even if it resolves to a pod.
	return r.AllPeers || slices.ContainsFunc(r.Peers, func(peer Peer) bool {
		return (byNumber || len(peer.Domains) == 0) && c.matchPeer(p, r.Action, peer, side)
	})
}

// onlyResolvedIPs follows the description of a rule for which couldMatchByDomain is true.
const onlyResolvedIPs = " accepts only IPs that its domain names resolved to, "

// couldMatchByDomain reports whether r, which does not match f, would match if the subject had resolved one of the
// rule's domain names to the peer's IP.
func (c Cluster) couldMatchByDomain(r Rule, side flowSide, f Flow) bool {
	return r.HasDomainPeer() && side.peer == nil && (r.AllPorts || slices.ContainsFunc(r.Ports, func(p Port) bool { return matchPort(p, side, f) }))
}

// matchPeer reports whether the flow's peer matches one peer entry of a rule with the given action:
//   - A domain name matches the IPs in DNS answers to the subject. In a NetworkPolicy, it never matches an IP of a pod
//     or a node, which the owner of the domain could otherwise expose to the subject.
//   - The API server matches the sources of its requests. At egress the port matters too, so matchRule decides.
//   - A CIDR block matches any IP, including pod IPs. A node's mesh IP is treated as its node IP.
//   - A node selector matches a node's mesh IPs and the IPs that [Node.IPsForAction] returns.
//   - Pod and namespace selectors match pods by label.
func (c Cluster) matchPeer(p *Policy, action Action, peer Peer, side flowSide) bool {
	switch {
	case len(peer.Domains) > 0:
		return c.subjectResolvedPeer(side, peer.Domains) && (p.Tier != NetworkPolicy || !c.peerIsInCluster(side))
	case peer.APIServer:
		return side.direction == Ingress && slices.Contains(c.APIServerSources(), side.peerAddr)
	case peer.Block != nil:
		return peer.Block.Contains(side.addrForCIDRMatch(action))
	case peer.Nodes != nil:
		return slices.ContainsFunc(c.Nodes, func(n Node) bool {
			return (slices.Contains(n.IPsForAction(action), side.peerAddr) || slices.Contains(n.MeshIPs, side.peerAddr)) && peer.Nodes.Matches(labels.Set(n.Labels))
		})
	}
	return side.peer != nil && c.matchPodPeer(peer, side.peer, side.subject.Namespace)
}

// matchPodPeer reports whether a peer entry selects pod, in a rule that applies to a pod of subjectNamespace.
func (c Cluster) matchPodPeer(peer Peer, pod *identity.Pod, subjectNamespace string) bool {
	if !selectorMatches(peer.Pods, labels.Set(pod.Labels)) {
		return false
	}
	if peer.OwnNamespace {
		return pod.Namespace == subjectNamespace
	}
	ns, ok := c.findNamespace(pod.Namespace)
	return ok && selectorMatches(peer.Namespaces, ns.LabelSet())
}

// addrForCIDRMatch returns the IP that CIDR rules with the given action compare: the node IP if the peer has a mesh
// IP, otherwise the peer's IP.
func (s flowSide) addrForCIDRMatch(action Action) netip.Addr {
	if s.meshPeer != nil {
		return s.meshPeer.NodeIPForMeshIP(s.peerAddr, action)
	}
	return s.peerAddr
}

// nodeWithMeshIP returns the node that has the mesh IP a, or nil.
func (c Cluster) nodeWithMeshIP(a netip.Addr) *Node {
	for i := range c.Nodes {
		if slices.Contains(c.Nodes[i].MeshIPs, a) {
			return &c.Nodes[i]
		}
	}
	return nil
}

// matchPort reports whether f matches p. A named port is resolved on the destination pod, for both ingress and egress.
func matchPort(p Port, side flowSide, f Flow) bool {
	if p.Protocol != f.Protocol {
		return false
	}
	if p.Name == "" {
		return p.contains(f.Port)
	}
	dst := side.subject
	if side.direction == Egress {
		dst = side.peer
	}
	return dst != nil && slices.Contains(identity.PortNumbers(dst.Ports, p.Protocol, p.Name), f.Port)
}

func selectorMatches(s labels.Selector, l labels.Labels) bool { return s != nil && s.Matches(l) }

// podWithIP returns the newest pod with IP a. It returns nil if there is none, or if that pod's Namespace is unknown.
func (c Cluster) podWithIP(a netip.Addr) *identity.Pod {
	var found *identity.Pod
	for i, p := range c.Pods {
		if slices.Contains(p.Addresses, a) && (found == nil || p.IsNewerThan(*found)) {
			found = &c.Pods[i]
		}
	}
	if found == nil {
		return nil
	}
	if _, ok := c.findNamespace(found.Namespace); !ok {
		return nil
	}
	return found
}

func (c Cluster) findNamespace(name string) (identity.Namespace, bool) {
	n := slices.IndexFunc(c.Namespaces, func(n identity.Namespace) bool { return n.Name == name })
	if n < 0 {
		return identity.Namespace{}, false
	}
	return c.Namespaces[n], true
}

// nodeOwningPodIP returns the node whose pod CIDRs contain a.
func (c Cluster) nodeOwningPodIP(a netip.Addr) (Node, bool) {
	for _, n := range c.Nodes {
		if slices.ContainsFunc(n.PodCIDRs, func(p netip.Prefix) bool { return p.Contains(a) }) {
			return n, true
		}
	}
	return Node{}, false
}

// ObservedSource returns the source IP that dst observes in traffic from src. If src is a node IP and dst is in another
// node's pod CIDR, the traffic goes through the WireGuard mesh, so dst observes the sending node's mesh IP. Any other
// src is returned unchanged.
func (c Cluster) ObservedSource(src, dst netip.Addr) netip.Addr {
	to, ok := c.nodeOwningPodIP(dst)
	if !ok {
		return src
	}
	for _, n := range c.Nodes {
		if n.Name == to.Name || !slices.Contains(n.Addresses, src) {
			continue
		}
		for _, a := range n.MeshIPs {
			if a.Is4() == dst.Is4() {
				return a
			}
		}
	}
	return src
}

func (n Node) hasAddr(a netip.Addr) bool {
	return slices.Contains(n.Addresses, a) || slices.Contains(n.MeshIPs, a)
}

func joinPolicyNames(ps []*Policy) string {
	s := make([]string, len(ps))
	for i, p := range ps {
		s[i] = p.Key().String()
	}
	return strings.Join(s, ", ")
}
