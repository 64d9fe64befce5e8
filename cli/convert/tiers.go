package convert

import (
	"fmt"
	"slices"

	"github.com/kithnet/kith/policy"
)

// The priorities of generated ClusterNetworkPolicies.
const (
	// deny rules in the Admin tier; Calico policies that must follow each other get ascending priorities from here
	denyPriority         = 500
	baselineDenyPriority = 900
	// lowest precedence: Admin-tier Accept rules that precede no Deny, and a converted BaselineAdminNetworkPolicy
	lastPriority = 1000
)

// tierAssigner distributes the input rules over the policy tiers:
//   - Deny rules go into the Admin tier.
//   - The allow rules and the default deny of a section with a fixed list of namespaces become NetworkPolicies.
//   - The allow rules of any other section become Admin-tier Accept rules, which follow the deny rules. Like the
//     originals, they apply whichever policy isolates a pod, and isolate none. The section's default deny goes into the
//     Baseline tier, and what a ClusterNetworkPolicy cannot express is copied into each namespace that needs it.
type tierAssigner struct {
	Options
	sections  []ruleSection // in Calico's order of evaluation
	index     sectionIndex
	native    []policy.Policy
	isolators [2][]isolator // indexed by direction
	// names of the input's Namespace objects
	declaredNamespaces []string
	// the result of namespacesNeedingCopies, indexed by direction
	copyNamespaces [2][]string
	// the number of domain names in the NetworkPolicies of each namespace
	domainCounts map[string]int
	usedNames    map[policy.Name]bool
}

// assignTiers generates the output policies of each input policy. They must be sorted by family and order.
func assignTiers(in *input, o Options) {
	a := tierAssigner{Options: o, native: in.native.Cluster.Policies, declaredNamespaces: in.namespaces, usedNames: map[policy.Name]bool{}, domainCounts: map[string]int{}}
	for _, existing := range in.native.Cluster.AllEnforced().Policies {
		a.usedNames[existing.Key()] = true
		if existing.Egress != nil {
			for _, r := range *existing.Egress {
				a.domainCounts[existing.Namespace] += r.DomainCount()
			}
		}
	}
	for _, s := range in.policies {
		checkIngressDefaultDeny(s)
		switch {
		case s.Status == NotConvertible:
		case s.family == familyAdmin:
			for _, section := range s.sections {
				a.emitClusterPolicies(section, s.tier, int32(s.order), section.rules)
			}
		default:
			a.sections = append(a.sections, s.sections...)
		}
	}
	a.index = sectionIndex{a.sections, map[string]sectionsByValue{}}
	a.collectIsolators()
	a.rejectAmbiguousOrder()
	a.dropRedundantDenies()
	placed := map[int]placedSection{}
	var remaining []remainingRules
	for i := range a.sections {
		adminRules, rest := a.splitRules(i)
		a.emitAdminRules(i, adminRules, placed)
		remaining = append(remaining, rest)
	}
	for _, d := range bothDirections() {
		a.copyNamespaces[d] = a.namespacesNeedingCopies(d, remaining)
	}
	for i, s := range a.sections {
		if namespaces, fixed := s.subject.fixedNamespaces(); fixed && s.isolates {
			for _, namespace := range namespaces {
				a.emitNetworkPolicy(s, namespace, s.subject.labels, remaining[i].rules)
			}
			continue
		}
		a.emitAdditiveRules(s, remaining[i])
		if s.isolates {
			a.emitClusterDefaultDeny(i, remaining[i])
		}
	}
	a.checkSharedTiers(in.policies)
}

// checkIngressDefaultDeny requires the user's consent for a default deny of ingress in an open-ended set of namespaces.
func checkIngressDefaultDeny(s *inputObject) {
	for _, section := range s.sections {
		if _, fixed := section.subject.fixedNamespaces(); !fixed && section.isolates && section.direction == policy.Ingress && s.Status != NotConvertible {
			reason := "a cluster-wide default deny for ingress cannot deny external clients or nodes, unless a NetworkPolicy also isolates the pod"
			if section.subject.isWholeNamespacesByName() {
				reason = "a cluster-wide default deny for ingress can deny external clients and nodes only in namespaces whose Namespace object is in the input"
			}
			section.origin.widen(ExternalIngress, reason)
		}
	}
}

func (s ruleSection) rulesWithAction(action policy.Action) []parsedRule {
	return slices.DeleteFunc(slices.Clone(s.rules), func(r parsedRule) bool { return r.Action != action })
}

// remainingRules are the allow rules of a section that NetworkPolicies must express.
type remainingRules struct {
	rules []parsedRule
	// deniable is true if a ClusterNetworkPolicy can deny some of the rules' traffic. It cannot deny ingress from
	// sources other than pods.
	deniable bool
}

// splitRules divides the rules of section i between the Admin tier and NetworkPolicies. A Calico Allow that precedes a
// Deny is in both: in the Admin tier, it is a Pass that skips the Deny.
func (a *tierAssigner) splitRules(i int) (admin []parsedRule, remaining remainingRules) {
	s := a.sections[i]
	accepts := a.needsAdminAccept(s)
	for n, r := range s.rules {
		if r.Action == policy.Deny {
			admin = append(admin, a.denyRule(s, r))
			continue
		}
		r.precedesDeny = a.isFollowedBy(i, n, policy.Deny)
		expressible, rest := a.splitByClusterSupport(r, s.direction)
		if r.precedesDeny && rest.deniable {
			r.origin.addFinding(Narrower, "later Deny rules take precedence, because a ClusterNetworkPolicy cannot exempt a named port, the API server, or a part of the pod range at ingress")
		}
		switch {
		case accepts:
			if r.HasDomainPeer() && !a.AdminAccept {
				r.origin.warn("cluster-wide domain names are allowed even if they resolve to a pod or a node")
			}
			admin = append(admin, expressible)
		case a.AdminAccept && r.HasDomainPeer():
			admin = append(admin, expressible.filterPeers(hasDomains))
			rest = remainingRules{[]parsedRule{r.filterPeers(func(p policy.Peer) bool { return !hasDomains(p) })}, true}
		default:
			if expressible.Action = policy.Pass; r.precedesDeny {
				admin = append(admin, expressible)
			}
			rest = remainingRules{[]parsedRule{r}, rest.deniable || expressible.matchesAnyTraffic()}
		}
		remaining.rules = append(remaining.rules, rest.rules...)
		remaining.deniable = remaining.deniable || rest.deniable
	}
	matchesNothing := func(r parsedRule) bool { return !r.matchesAnyTraffic() }
	remaining.rules = slices.DeleteFunc(remaining.rules, matchesNothing)
	return slices.DeleteFunc(admin, matchesNothing), remaining
}

// splitByClusterSupport divides an allow rule into the part that a ClusterNetworkPolicy can match, and the rest. A
// named port is in the rest, because it has no protocol there.
func (a *tierAssigner) splitByClusterSupport(r parsedRule, d policy.Direction) (expressible parsedRule, rest remainingRules) {
	if r.isForAPIServer {
		return parsedRule{}, remainingRules{[]parsedRule{r}, d == policy.Egress}
	}
	if slices.ContainsFunc(r.Ports, isNamedPort) {
		named := r
		named.Ports = slices.DeleteFunc(slices.Clone(r.Ports), func(p policy.Port) bool { return !isNamedPort(p) })
		r.Ports = slices.DeleteFunc(slices.Clone(r.Ports), isNamedPort)
		rest = remainingRules{[]parsedRule{named}, true}
	}
	if d == policy.Egress {
		return r.withExplicitNetworks(), rest
	}
	expressible, others, coverage := a.splitIngressPeers(r)
	return expressible, remainingRules{append(rest.rules, others), rest.deniable || coverage == somePods}
}

// withExplicitNetworks returns an egress rule that lists all networks if r matches all peers, which a
// ClusterNetworkPolicy cannot express otherwise.
func (r parsedRule) withExplicitNetworks() parsedRule {
	if r.AllPeers {
		return r.withPeers(ipBlockPeers(allNetworks(), nil))
	}
	return r
}

// splitIngressPeers divides a rule into one that selects pods and one for its networks. If the networks contain the
// whole pod range, the first rule selects all pods.
func (a *tierAssigner) splitIngressPeers(r parsedRule) (pods, networks parsedRule, coverage podCoverage) {
	pods, networks = r.filterPeers(policy.Peer.SelectsPods), r.filterPeers(func(p policy.Peer) bool { return !p.SelectsPods() })
	switch {
	case r.AllPeers:
		networks, coverage = r, everyPod
	case r.origin.input.family == familyCalico: // Cilium's CIDRs and entities never match pods by address
		coverage = a.podsInBlocks(networks.Peers)
	}
	if coverage == everyPod {
		pods.Peers = []policy.Peer{allPods().peer()}
	}
	return pods, networks, coverage
}

// denyRule adapts a deny rule to what a ClusterNetworkPolicy can match.
func (a *tierAssigner) denyRule(s ruleSection, r parsedRule) parsedRule {
	if slices.ContainsFunc(r.Ports, isNamedPort) {
		r.origin.addFinding(Narrower, "a ClusterNetworkPolicy cannot limit a named port to one protocol; use the port number")
	}
	if from := s.origin.input; from.family == familyCalico && from.order >= calicoOrderOfK8sPolicies {
		status := Exact
		if a.nativePolicyMayAllow(s) {
			status = Narrower
		}
		r.origin.addFinding(status, "now takes precedence over Kubernetes NetworkPolicies, which Calico evaluates at order 1000")
	}
	if s.direction == policy.Egress {
		return r.withExplicitNetworks()
	}
	pods, networks, coverage := a.splitIngressPeers(r)
	if coverage == somePods {
		r.origin.reject("a ClusterNetworkPolicy can deny ingress only from pods that it selects by label; --pod-cidr must be either inside or outside these networks")
	} else if networks.matchesAnyTraffic() {
		r.origin.widen(ExternalIngress, "a ClusterNetworkPolicy can deny ingress only from pods, so any policy can allow the other sources")
	}
	return pods
}

// nativePolicyMayAllow reports whether a NetworkPolicy in the input has rules for the section's direction, and may
// select its pods.
func (a *tierAssigner) nativePolicyMayAllow(s ruleSection) bool {
	return slices.ContainsFunc(a.native, func(p policy.Policy) bool {
		rules := p.RulesFor(s.direction)
		return p.Tier == policy.NetworkPolicy && rules != nil && len(*rules) > 0 && s.subject.mayOverlap(subjectOf(p))
	})
}

// checkSharedTiers finds the Cilium and Calico policies whose ClusterNetworkPolicies share a tier with policies of
// another family, or with existing ClusterNetworkPolicies. An Accept or Pass rule in one could bypass a rule in the
// other.
func (a *tierAssigner) checkSharedTiers(sources []*inputObject) {
	byFamily := map[string][]policy.Policy{}
	for _, family := range []string{familyCilium, familyCalico} {
		byFamily[family] = slices.Clone(a.native)
		for _, s := range sources {
			if s.family != family {
				byFamily[family] = append(byFamily[family], s.output...)
			}
		}
		byFamily[family] = slices.DeleteFunc(byFamily[family], func(p policy.Policy) bool { return p.Tier == policy.NetworkPolicy })
	}
	for _, s := range sources {
		for _, own := range s.output {
			for _, other := range byFamily[s.family] {
				switch finalAccept := own.Tier == policy.Admin && own.Priority == lastPriority; {
				case own.Tier != other.Tier:
				case !finalAccept || other.Priority == lastPriority && hasAction(other, policy.Deny):
					s.root().reject(fmt.Sprintf("needs the %s tier, where policies of another type could bypass its rules or be bypassed by them", own.Tier))
				case hasAction(other, policy.Pass):
					s.root().addFinding(Narrower, "needs Admin-tier Accept rules, which the Pass rules of "+other.Name+" can skip")
				}
			}
		}
	}
}

func hasAction(p policy.Policy, action policy.Action) bool {
	return slices.ContainsFunc(p.AllRules(), func(r policy.Rule) bool { return r.Action == action })
}
