package policy

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/selection"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/phrase"
)

// NearMiss is a rule that could have allowed a denied flow. Mismatches says why it did not, in human-readable form.
type NearMiss struct {
	Policy     Name
	Rule       int
	RuleName   string // the rule's optional name
	Mismatches []string
}

// FindNearMiss returns the rule that came closest to allowing f, given the denial d. It considers only the Accept and
// Pass rules of the tier that denied the flow. It returns false if d allows the flow or the tier has no candidate rule.
func FindNearMiss(c Cluster, f Flow, d Decision) (nearest NearMiss, found bool) {
	side := c.sideOf(f, d.Direction)
	if d.Allowed || side.subject == nil {
		return NearMiss{}, false
	}
	nearestRelevance, nearestLacksFamily := otherKindOfPeer, false
	for _, t := range []Tier{Admin, NetworkPolicy, Baseline} {
		if t.String() != d.Tier {
			continue
		}
		for _, p := range c.applicablePolicies(t, side) {
			for n, r := range *p.RulesFor(d.Direction) {
				if p.Key() == d.Policy && n == d.Rule {
					return nearest, found // stop at the denying rule: later rules were never evaluated
				}
				if r.Action == Deny {
					continue
				}
				m := NearMiss{Policy: p.Key(), Rule: n, RuleName: r.Name, Mismatches: c.ruleMismatches(p, r, side, f)}
				relevance := c.ruleRelevance(r, side)
				hasFamily, hasOtherFamily := c.cidrFamilies(r, side)
				isMoreRelevant := relevance > nearestRelevance || relevance == nearestRelevance && hasFamily && nearestLacksFamily
				winsTie := len(m.Mismatches) == len(nearest.Mismatches) && isMoreRelevant
				if !found || len(m.Mismatches) < len(nearest.Mismatches) || winsTie {
					nearest, found = m, true
					nearestRelevance, nearestLacksFamily = relevance, hasOtherFamily && !hasFamily
				}
			}
		}
	}
	return nearest, found
}

// How likely it is that a rule was written for a flow's peer, in ascending order.
const (
	otherKindOfPeer = iota
	sameKindOfPeer
	samePeer
)

// ruleRelevance ranks rules that have equally many mismatches.
func (c Cluster) ruleRelevance(r Rule, side flowSide) int {
	isAPIServer := slices.ContainsFunc(c.APIServer, func(a netip.AddrPort) bool { return a.Addr() == side.peerAddr })
	switch {
	case isAPIServer && r.HasAPIServerPeer():
		return samePeer
	case isAPIServer, side.peer != nil, !r.HasDomainPeer():
		return otherKindOfPeer
	case c.subjectResolvedPeer(side, r.allDomains()):
		return samePeer
	}
	return sameKindOfPeer
}

func (r Rule) allDomains() (all []Domain) {
	for _, peer := range r.Peers {
		all = append(all, peer.Domains...)
	}
	return all
}

// ApplicablePolicies returns the policies of tier t that apply to f in direction d, in evaluation order.
func ApplicablePolicies(c Cluster, f Flow, d Direction, t Tier) []Policy {
	side := c.sideOf(f, d)
	if side.subject == nil {
		return nil
	}
	var all []Policy
	for _, p := range c.applicablePolicies(t, side) {
		all = append(all, *p)
	}
	return all
}

// sideOf returns f as seen from its source (Egress) or its destination (Ingress).
func (c Cluster) sideOf(f Flow, d Direction) flowSide {
	f.Source = c.ObservedSource(f.Source, f.Destination)
	return c.newFlowSide(d, c.podWithIP(f.Source), c.podWithIP(f.Destination), f)
}

// ruleMismatches describes why f does not match r. It returns nil if f matches.
func (c Cluster) ruleMismatches(p *Policy, r Rule, side flowSide, f Flow) []string {
	if c.matchRule(p, r, side, f) {
		return nil
	}
	if side.direction == Egress && r.HasAPIServerPeer() {
		if mismatch := c.apiServerPortMismatch(r, side, f); mismatch != "" {
			return []string{mismatch}
		}
	}
	var out []string
	if !r.AllPorts && !slices.ContainsFunc(r.Ports, func(port Port) bool { return matchPort(port, side, f) }) {
		out = append(out, portMismatch(r.Ports, side, f))
	}
	if r.AllPeers || slices.ContainsFunc(r.Peers, func(peer Peer) bool { return c.matchPeer(p, r.Action, peer, side) }) {
		return out
	}
	if len(r.Peers) == 0 {
		return append(out, "the rule has no peers")
	}
	if r.HasDomainPeer() && !c.peerIsInCluster(side) {
		return append(out, c.domainMismatch(r.allDomains(), side))
	}
	var nearest []string
	hasFamily, _ := c.cidrFamilies(r, side)
	for _, peer := range r.Peers {
		if peer.Block != nil && peer.Block.Contains(side.peerAddr) { // the rule names a mesh IP
			return append(out, c.blockMismatch(*peer.Block, r.Action, side.peerAddr))
		}
		d := c.peerMismatches(p, r.Action, peer, side)
		if peer.Block != nil && !c.hasFamilyOfPeer(*peer.Block, r.Action, side) {
			if hasFamily {
				continue
			}
			d[0] += fmt.Sprintf("; the rule has only %s CIDRs", peer.Block.familyName())
		}
		if nearest == nil || len(d) < len(nearest) {
			nearest = d
		}
	}
	return append(out, nearest...)
}

// cidrFamilies reports whether r has a CIDR in the IP family of the flow's peer, and one in the other family.
func (c Cluster) cidrFamilies(r Rule, side flowSide) (same, other bool) {
	for _, peer := range r.Peers {
		switch {
		case peer.Block == nil:
		case c.hasFamilyOfPeer(*peer.Block, r.Action, side):
			same = true
		default:
			other = true
		}
	}
	return same, other
}

func (c Cluster) hasFamilyOfPeer(b IPBlock, action Action, side flowSide) bool {
	return b.CIDR.Addr().Is4() == side.addrForCIDRMatch(action).Unmap().Is4()
}

func (b IPBlock) familyName() string {
	if b.CIDR.Addr().Is4() {
		return "IPv4"
	}
	return "IPv6"
}

// maxDomainsShown limits the number of a rule's domains that a mismatch lists.
const maxDomainsShown = 4

// domainMismatch describes why the flow's peer matches none of the domains.
func (c Cluster) domainMismatch(domains []Domain, side flowSide) string {
	allowed := strings.Join(phrase.Shorten(domains, maxDomainsShown, "%d more"), " or ")
	for _, a := range c.DNSAnswers {
		if a.Pod == side.subject.Key() && a.Address == side.peerAddr {
			return fmt.Sprintf("the domain is %s, but the rule allows %s", a.Name, allowed)
		}
	}
	return fmt.Sprintf("%s has not resolved %s to %s, or the DNS answer has expired", side.subject.Key(), allowed, side.peerAddr)
}

// blockMismatch describes why a rule with the given action does not match the IP peer by b.
func (c Cluster) blockMismatch(b IPBlock, action Action, peer netip.Addr) string {
	a := flowSide{peerAddr: peer, meshPeer: c.nodeWithMeshIP(peer)}.addrForCIDRMatch(action)
	text := fmt.Sprintf("%s is not in %s", a, b.CIDR)
	if b.CIDR.Contains(a.Unmap()) {
		text = fmt.Sprintf("the rule excepts %s from %s", a, b.CIDR)
	}
	if a != peer && b.Contains(peer) {
		text += fmt.Sprintf(": a CIDR matches a node by that IP, not by its mesh IP %s", peer)
	}
	return text
}

// maxPortsShown limits the number of a rule's ports that a mismatch lists.
const maxPortsShown = 4

func portMismatch(ports []Port, side flowSide, f Flow) string {
	if len(ports) == 0 {
		return "the rule has no ports"
	}
	var allowed []string
	for _, p := range ports {
		allowed = append(allowed, p.describe(side))
	}
	allowed = phrase.Shorten(allowed, maxPortsShown, "%d others")
	actual := fmt.Sprintf("the port is %d/%s", f.Port, f.Protocol)
	if f.Port == 0 {
		actual = "the protocol has no ports"
	}
	return fmt.Sprintf("%s, but the rule allows %s", actual, strings.Join(allowed, ", "))
}

// describe formats p. For a named port it adds the number that the name has on the destination pod.
func (p Port) describe(side flowSide) string {
	switch {
	case p.Name != "":
		dst := side.subject
		if side.direction == Egress {
			dst = side.peer
		}
		if dst == nil {
			return fmt.Sprintf("%s/%s, a named port, which applies only to pods", p.Name, p.Protocol)
		}
		if n := identity.PortNumbers(dst.Ports, p.Protocol, p.Name); len(n) > 0 {
			return fmt.Sprintf("%s/%s, which is %d in %s", p.Name, p.Protocol, n[0], dst.Key())
		}
		return fmt.Sprintf("%s/%s, a named port that %s does not declare", p.Name, p.Protocol, dst.Key())
	case p.First == p.Last:
		return fmt.Sprintf("%d/%s", p.First, p.Protocol)
	}
	return fmt.Sprintf("%d-%d/%s", p.First, p.Last, p.Protocol)
}

// peerMismatches describes why the flow's peer does not match one peer entry of a rule.
func (c Cluster) peerMismatches(p *Policy, action Action, peer Peer, side flowSide) []string {
	switch {
	case peer.APIServer:
		return []string{fmt.Sprintf("%s is not %s", c.describeAddr(side.peerAddr), c.describeAPIServer())}
	case len(peer.Domains) > 0 && p.Tier == NetworkPolicy && c.peerIsInCluster(side):
		return []string{fmt.Sprintf("%s is in the cluster, and the rule's domain names match only external IPs", side.peerAddr)}
	case len(peer.Domains) > 0:
		return []string{c.domainMismatch(peer.Domains, side)}
	case peer.Block != nil:
		return []string{c.blockMismatch(*peer.Block, action, side.peerAddr)}
	case peer.Nodes != nil:
		return []string{fmt.Sprintf("%s does not belong to a node that the rule selects", side.peerAddr)}
	case side.peer == nil && c.peerIsUnknownPod(side):
		return []string{fmt.Sprintf("%s belongs to no known pod, and the rule selects pods", side.peerAddr)}
	case side.peer == nil:
		return []string{fmt.Sprintf("%s is not a pod, and the rule selects pods", c.describeAddr(side.peerAddr))}
	}
	var out []string
	switch {
	case !peer.OwnNamespace:
		ns, _ := c.findNamespace(side.peer.Namespace)
		out = labelMismatches(peer.Namespaces, ns.LabelSet(), "namespace "+ns.Name)
	case side.peer.Namespace == side.subject.Namespace:
	case p.Tier == NetworkPolicy:
		out = append(out, fmt.Sprintf("the namespace is %s, but the rule selects only the policy's namespace, %s", side.peer.Namespace, p.Namespace))
	default:
		out = append(out, fmt.Sprintf("the namespace is %s, but the rule selects only the same namespace as %s", side.peer.Namespace, side.subject.Key()))
	}
	return append(out, labelMismatches(peer.Pods, labels.Set(side.peer.Labels), "pod "+side.peer.Key().String())...)
}

// describeAddr formats a, with the node's name if it is a node IP.
func (c Cluster) describeAddr(a netip.Addr) string {
	for _, n := range c.Nodes {
		if nodeIP := n.NodeIPForMeshIP(a, Accept); slices.Contains(n.MeshIPs, a) && nodeIP != a {
			return fmt.Sprintf("node %s (%s, mesh IP %s)", n.Name, nodeIP, a)
		}
		if slices.Contains(n.AllIPs(), a) {
			return fmt.Sprintf("node %s (%s)", n.Name, a)
		}
	}
	return a.String()
}

// labelMismatches describes each requirement of s that the labels in have do not satisfy. owner is the name used for
// the labeled object in the descriptions, such as "pod shop/web".
func labelMismatches(s labels.Selector, have labels.Labels, owner string) []string {
	if s == nil || s.Matches(have) {
		return nil
	}
	requirements, selectable := s.Requirements()
	if !selectable {
		return []string{"the rule selects nothing"}
	}
	var out []string
	for _, r := range requirements {
		if r.Matches(have) {
			continue
		}
		has := fmt.Sprintf("%s has no label %s", owner, r.Key())
		if have.Has(r.Key()) {
			has = fmt.Sprintf("label %s of %s is %q", r.Key(), owner, have.Get(r.Key()))
		}
		out = append(out, has+", but the rule requires "+describeRequirement(r))
	}
	return out
}

func describeRequirement(r labels.Requirement) string {
	var values []string
	for _, v := range r.ValuesUnsorted() {
		values = append(values, fmt.Sprintf("%q", v))
	}
	slices.Sort(values)
	switch all := strings.Join(values, " or "); r.Operator() {
	case selection.Exists:
		return "it"
	case selection.DoesNotExist:
		return "it to be absent"
	case selection.NotIn, selection.NotEquals:
		return "any value except " + all
	default:
		return all
	}
}
