package policy

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/selection"

	"github.com/kithnet/kith/identity"
)

// Miss is a near miss: a rule that could have allowed a denied flow. Differs lists the mismatches in human-readable
// form.
type Miss struct {
	Policy  Name
	Rule    int
	Name    string // the rule's optional name
	Differs []string
}

// Nearest returns the rule that came closest to allowing f, given the denial d. It considers only the Accept and Pass
// rules of the tier that denied the flow. It returns false if d allows the flow or the tier has no candidate rule.
func Nearest(c Cluster, f Flow, d Decision) (nearest Miss, found bool) {
	e := c.sideOf(f, d.Direction)
	if d.Allowed || e.subject == nil {
		return Miss{}, false
	}
	nearestRelevance, nearestLacksFamily := otherKindOfPeer, false
	for _, t := range []Tier{Admin, NetworkPolicy, Baseline} {
		if t.String() != d.Tier {
			continue
		}
		for _, p := range c.applicablePolicies(t, e) {
			for n, r := range *p.In(d.Direction) {
				if p.Key() == d.Policy && n == d.Rule {
					return nearest, found // stop at the denying rule: later rules were never evaluated
				}
				if r.Action == Deny {
					continue
				}
				m := Miss{p.Key(), n, r.Name, c.ruleMismatches(p, r, e, f)}
				relevance := c.ruleRelevance(r, e)
				hasFamily, hasOtherFamily := c.cidrFamilies(r, e)
				isMoreRelevant := relevance > nearestRelevance || relevance == nearestRelevance && hasFamily && nearestLacksFamily
				winsTie := len(m.Differs) == len(nearest.Differs) && isMoreRelevant
				if !found || len(m.Differs) < len(nearest.Differs) || winsTie {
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
func (c Cluster) ruleRelevance(r Rule, e flowSide) int {
	isAPIServer := slices.ContainsFunc(c.APIServer, func(a netip.AddrPort) bool { return a.Addr() == e.peerAddr })
	switch {
	case isAPIServer && r.NamesAPIServer():
		return samePeer
	case isAPIServer, e.peer != nil, !r.NamesDomains():
		return otherKindOfPeer
	case c.subjectResolvedPeer(e, r.allDomains()):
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

// Isolating returns the policies of tier t that apply to f in direction d, in evaluation order.
func Isolating(c Cluster, f Flow, d Direction, t Tier) []Policy {
	e := c.sideOf(f, d)
	if e.subject == nil {
		return nil
	}
	return c.applicablePolicies(t, e)
}

// sideOf returns f as seen from its source (Egress) or its destination (Ingress).
func (c Cluster) sideOf(f Flow, d Direction) flowSide {
	f.Source = c.Shown(f.Source, f.Destination)
	src, dst := c.podWithIP(f.Source), c.podWithIP(f.Destination)
	if d == Egress {
		return flowSide{Egress, src, f.Source, dst, f.Destination, c.nodeWithMeshIP(f.Destination)}
	}
	return flowSide{Ingress, dst, f.Destination, src, f.Source, c.nodeWithMeshIP(f.Source)}
}

// ruleMismatches describes why f does not match r. It returns nil if f matches.
func (c Cluster) ruleMismatches(p Policy, r Rule, e flowSide, f Flow) []string {
	if c.matchRule(p, r, e, f) {
		return nil
	}
	if e.direction == Egress && r.NamesAPIServer() {
		if mismatch := c.apiServerPortMismatch(r, e, f); mismatch != "" {
			return []string{mismatch}
		}
	}
	var out []string
	if !r.AllPorts && !slices.ContainsFunc(r.Ports, func(port Port) bool { return matchPort(port, e, f) }) {
		out = append(out, portMismatch(r.Ports, e, f))
	}
	if r.AllPeers || slices.ContainsFunc(r.Peers, func(peer Peer) bool { return c.matchPeer(p, r.Action, peer, e) }) {
		return out
	}
	if len(r.Peers) == 0 {
		return append(out, "the rule has no peers")
	}
	if r.NamesDomains() && !c.peerIsInCluster(e) {
		return append(out, c.domainMismatch(r.allDomains(), e))
	}
	var nearest []string
	hasFamily, _ := c.cidrFamilies(r, e)
	for _, peer := range r.Peers {
		if peer.Block != nil && peer.Block.Contains(e.peerAddr) { // the rule names a mesh IP
			return append(out, c.blockMismatch(*peer.Block, r.Action, e.peerAddr))
		}
		d := c.peerMismatches(p, r.Action, peer, e)
		if peer.Block != nil && !c.hasFamilyOfPeer(*peer.Block, r.Action, e) {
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
func (c Cluster) cidrFamilies(r Rule, e flowSide) (same, other bool) {
	for _, peer := range r.Peers {
		switch {
		case peer.Block == nil:
		case c.hasFamilyOfPeer(*peer.Block, r.Action, e):
			same = true
		default:
			other = true
		}
	}
	return same, other
}

func (c Cluster) hasFamilyOfPeer(b Block, action Action, e flowSide) bool {
	return b.CIDR.Addr().Is4() == e.addrForCIDRMatch(action).Unmap().Is4()
}

func (b Block) familyName() string {
	if b.CIDR.Addr().Is4() {
		return "IPv4"
	}
	return "IPv6"
}

// maxDomainsShown limits the number of a rule's domains that a mismatch lists.
const maxDomainsShown = 4

// domainMismatch describes why the flow's peer matches none of the domains.
func (c Cluster) domainMismatch(domains []Domain, e flowSide) string {
	var shown []string
	for _, d := range domains[:min(maxDomainsShown, len(domains))] {
		shown = append(shown, string(d))
	}
	if len(domains) > maxDomainsShown {
		shown = append(shown, fmt.Sprintf("%d more", len(domains)-maxDomainsShown))
	}
	allowed := strings.Join(shown, " or ")
	for _, a := range c.Answers {
		if a.Pod == e.subject.Key() && a.Address == e.peerAddr {
			return fmt.Sprintf("the domain is %s, but the rule allows %s", a.Name, allowed)
		}
	}
	return fmt.Sprintf("%s has not resolved %s to %s, or the DNS answer has expired", e.subject.Key(), allowed, e.peerAddr)
}

// blockMismatch describes why a rule with the given action does not match the IP peer by b.
func (c Cluster) blockMismatch(b Block, action Action, peer netip.Addr) string {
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

func portMismatch(ports []Port, e flowSide, f Flow) string {
	if len(ports) == 0 {
		return "the rule has no ports"
	}
	var allowed []string
	for _, p := range ports[:min(maxPortsShown, len(ports))] {
		allowed = append(allowed, p.describe(e))
	}
	if len(ports) > maxPortsShown {
		allowed = append(allowed, fmt.Sprintf("%d others", len(ports)-maxPortsShown))
	}
	actual := fmt.Sprintf("the port is %d/%s", f.Port, f.Protocol)
	if f.Port == 0 {
		actual = "the protocol has no ports"
	}
	return fmt.Sprintf("%s, but the rule allows %s", actual, strings.Join(allowed, ", "))
}

// describe formats p. For a named port it adds the number that the name has on the destination pod.
func (p Port) describe(e flowSide) string {
	switch {
	case p.Name != "":
		dst := e.subject
		if e.direction == Egress {
			dst = e.peer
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
func (c Cluster) peerMismatches(p Policy, action Action, peer Peer, e flowSide) []string {
	switch {
	case peer.APIServer:
		return []string{fmt.Sprintf("%s is not %s", c.describeAddr(e.peerAddr), c.describeAPIServer())}
	case len(peer.Domains) > 0 && p.Tier == NetworkPolicy && c.peerIsInCluster(e):
		return []string{fmt.Sprintf("%s is in the cluster, and the rule's domain names match only external IPs", e.peerAddr)}
	case len(peer.Domains) > 0:
		return []string{c.domainMismatch(peer.Domains, e)}
	case peer.Block != nil:
		return []string{c.blockMismatch(*peer.Block, action, e.peerAddr)}
	case peer.Nodes != nil:
		return []string{fmt.Sprintf("%s does not belong to a node that the rule selects", e.peerAddr)}
	case e.peer == nil && c.peerIsUnknownPod(e):
		return []string{fmt.Sprintf("%s belongs to no known pod, and the rule selects pods", e.peerAddr)}
	case e.peer == nil:
		return []string{fmt.Sprintf("%s is not a pod, and the rule selects pods", c.describeAddr(e.peerAddr))}
	}
	var out []string
	if peer.OwnNamespace && e.peer.Namespace != p.Namespace {
		out = append(out, fmt.Sprintf("the namespace is %s, but the rule selects only the policy's namespace, %s", e.peer.Namespace, p.Namespace))
	} else if ns, _ := c.findNamespace(e.peer.Namespace); !peer.OwnNamespace {
		out = labelMismatches(peer.Namespaces, ns.LabelSet(), "namespace "+ns.Name)
	}
	return append(out, labelMismatches(peer.Pods, labels.Set(e.peer.Labels), "pod "+e.peer.Key().String())...)
}

// describeAddr formats a, with the node's name if it is a node IP.
func (c Cluster) describeAddr(a netip.Addr) string {
	for _, n := range c.Nodes {
		if nodeIP := n.Behind(a, Accept); slices.Contains(n.Mesh, a) && nodeIP != a {
			return fmt.Sprintf("node %s (%s, mesh IP %s)", n.Name, nodeIP, a)
		}
		if slices.Contains(n.All(), a) {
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
