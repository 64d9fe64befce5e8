package convert

import (
	"fmt"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/policy"
)

// The priorities of generated ClusterNetworkPolicies.
const (
	// deny rules in the Admin tier; Calico policies get consecutive priorities starting at this value
	denyPriority           = 500
	baselineAcceptPriority = 800
	baselineDenyPriority   = 900
	// lowest precedence: Admin-tier rules for domain names, and a converted BaselineAdminNetworkPolicy
	lastPriority = 1000
)

// maxListLength is the maximum length of any list (rules, peers, ports) in a ClusterNetworkPolicy.
const maxListLength = 25

// tierAssigner distributes the input rules over the policy tiers. Allow rules and default denies become
// NetworkPolicies, and explicit deny rules become ClusterNetworkPolicies in the Admin tier.
type tierAssigner struct {
	isolatingPolicies []policy.Policy // the NetworkPolicies in the input and those generated so far
	baselineIsolates  bool            // whether a generated Baseline policy isolates any pods
	usedNames         map[policy.Name]bool
}

// assignTiers generates the output policies of each of sources, which must be sorted by family and order.
func assignTiers(sources []*inputPolicy, native policy.Cluster) {
	p := tierAssigner{usedNames: map[policy.Name]bool{}}
	for _, existing := range native.AllEnforced().Policies {
		p.usedNames[existing.Key()] = true
	}
	p.isolatingPolicies = slices.DeleteFunc(slices.Clone(native.Policies), func(q policy.Policy) bool { return q.Tier != policy.NetworkPolicy })
	sources = slices.DeleteFunc(slices.Clone(sources), func(s *inputPolicy) bool { return s.Status == NotConvertible })
	var sections []ruleSection
	for _, s := range sources {
		sections = append(sections, s.sections...)
	}
	p.emitOrderedRules(sections)
	var additive []ruleSection
	for _, s := range sections {
		if s.origin.input.family != familyAdmin && !p.emitDefaultDeny(s) {
			additive = append(additive, s)
		}
	}
	for _, s := range additive {
		p.emitAllowRules(s)
	}
	rejectMixedTiers(sources, native)
}

func (s ruleSection) rulesWithAction(action policy.Action) []parsedRule {
	return slices.DeleteFunc(slices.Clone(s.rules), func(r parsedRule) bool { return r.Action != action })
}

func hasDomains(p policy.Peer) bool { return len(p.Domains) > 0 }

// allowRules returns the section's allow rules that a NetworkPolicy can express.
func (s ruleSection) allowRules() (out []parsedRule) {
	for _, r := range s.rulesWithAction(policy.Accept) {
		if r = r.filterPeers(func(p policy.Peer) bool { return !hasDomains(p) }); r.matchesAnyTraffic() {
			out = append(out, r)
		}
	}
	return out
}

// emitDefaultDeny emits the policies that make the section's pods deny traffic by default, if the section requires
// that. It reports whether the emitted policies already include the section's allow rules.
func (a *tierAssigner) emitDefaultDeny(s ruleSection) bool {
	switch namespaces, fixed := s.subject.fixedNamespaces(); {
	case !s.isolates:
	case fixed:
		for _, namespace := range namespaces {
			a.isolatingPolicies = append(a.isolatingPolicies, a.emitNetworkPolicy(s, namespace, s.subject.labels))
		}
		return true
	case s.direction == policy.Ingress:
		s.origin.reject("a cluster-wide default deny for ingress has no equivalent, because a ClusterNetworkPolicy cannot deny external clients; list the namespaces by name")
	default:
		a.baselineIsolates = true
		a.emitClusterPolicies(s, policy.Baseline, baselineDenyPriority, []parsedRule{{policy.Rule{Action: policy.Deny, AllPeers: true, AllPorts: true}, s.origin}})
	}
	return false
}

// emitAllowRules emits the allow rules of a section that must not isolate any pod. A NetworkPolicy isolates every pod
// that it selects, so the emitted policies select only pods that other policies already isolate.
func (a *tierAssigner) emitAllowRules(s ruleSection) {
	if len(s.allowRules()) == 0 {
		return
	}
	candidates := slices.DeleteFunc(slices.Clone(a.isolatingPolicies), func(q policy.Policy) bool {
		return q.In(s.direction) == nil || !s.subject.includesNamespace(q.Namespace) || areDisjoint(q.Subject, s.subject.labels)
	})
	covered := map[string]bool{}
	for _, q := range candidates {
		if !covered[q.Namespace] && (q.Subject.Empty() || q.Subject.String() == s.subject.labels.String()) {
			covered[q.Namespace] = true
			a.emitNetworkPolicy(s, q.Namespace, s.subject.labels)
		}
	}
	if namespaces, fixed := s.subject.fixedNamespaces(); fixed && len(covered) == len(namespaces) {
		return
	}
	for _, q := range candidates {
		if !covered[q.Namespace] {
			a.emitNetworkPolicy(s, q.Namespace, s.subject.labels.Add(requirements(q.Subject)...))
		}
	}
	if a.baselineIsolates && s.direction == policy.Egress {
		a.emitClusterPolicies(s, policy.Baseline, baselineAcceptPriority, s.allowRules())
	}
	reason := "the %s allow rules do not extend to pods that a NetworkPolicy outside the input isolates"
	if !s.subject.usesOnlyNamespaceName() {
		reason = "the %s allow rules do not extend to pods that a NetworkPolicy isolates; select the namespaces by name"
	}
	s.origin.addFinding(Narrower, fmt.Sprintf(reason, s.direction))
}

func (a *tierAssigner) emitNetworkPolicy(s ruleSection, namespace string, subject labels.Selector) policy.Policy {
	rules := policy.Rules{}
	for _, r := range s.allowRules() {
		rules = append(rules, r.Rule)
	}
	return a.emit(s, policy.Policy{Namespace: namespace, Subject: subject}, rules)
}

// emitClusterPolicies emits the rules as ClusterNetworkPolicies, split into as many policies as maxListLength requires.
// The rules keep their order, because the policies get ascending names, and Kith evaluates policies of equal priority
// by name.
func (a *tierAssigner) emitClusterPolicies(s ruleSection, tier policy.Tier, priority int32, rules []parsedRule) {
	var all policy.Rules
	for _, r := range rules {
		if r = r.forClusterPolicy(s.direction); !r.matchesAnyTraffic() {
			continue
		}
		ports := slices.Collect(slices.Chunk(r.Ports, maxListLength))
		if r.AllPorts {
			ports = [][]policy.Port{nil}
		}
		for peers := range slices.Chunk(expandExcepts(r.Peers), maxListLength) {
			for _, chunk := range ports {
				all = append(all, policy.Rule{Name: r.Name, Action: r.Action, Peers: peers, Ports: chunk, AllPorts: r.AllPorts})
			}
		}
	}
	for chunk := range slices.Chunk(all, maxListLength) {
		a.emit(s, policy.Policy{Tier: tier, Priority: priority, Namespaces: s.subject.namespaces, Subject: s.subject.labels}, chunk)
	}
}

// forClusterPolicy adapts the rule to what a ClusterNetworkPolicy can match.
func (r parsedRule) forClusterPolicy(d policy.Direction) parsedRule {
	if r.origin.input.family == familyAdmin {
		return r
	}
	if r.hasNamedPort() {
		r.origin.addFinding(Narrower, "a ClusterNetworkPolicy cannot limit a named port to one protocol; use the port number")
		if r.Action != policy.Deny {
			r.Ports = slices.DeleteFunc(slices.Clone(r.Ports), func(p policy.Port) bool { return p.Name != "" })
		}
	}
	if d == policy.Egress {
		if r.AllPeers {
			r.Peers = ipBlockPeers(allNetworks(), nil)
		}
		return r
	}
	ofPods := r.filterPeers(policy.Peer.OfPods)
	switch lost := len(ofPods.Peers) < len(r.Peers); {
	case r.Action == policy.Deny && (lost || r.AllPeers):
		r.origin.reject("a ClusterNetworkPolicy can deny ingress only from pods, so another policy could allow the other sources")
	case lost:
		r.origin.addFinding(Narrower, "later Deny rules take precedence for pods in these networks")
	case r.AllPeers:
		ofPods.Peers = []policy.Peer{allPods().peer()}
	}
	return ofPods
}

// emit adds a policy to the output under an unused name.
func (a *tierAssigner) emit(s ruleSection, out policy.Policy, rules policy.Rules) policy.Policy {
	from := s.origin.input
	parts := []string{from.family, from.name, s.direction.String()}
	if out.Namespace == "" && from.namespace != "" {
		parts = slices.Insert(parts, 1, from.namespace)
	}
	base := strings.Join(parts, "-")
	out.Name = base
	for n := 2; a.usedNames[out.Key()]; n++ {
		out.Name = fmt.Sprintf("%s-%04d", base, n)
	}
	a.usedNames[out.Key()] = true
	if s.direction == policy.Ingress {
		out.Ingress = &rules
	} else {
		out.Egress = &rules
	}
	from.output = append(from.output, out)
	return out
}

// rejectMixedTiers rejects a Cilium or Calico policy whose generated ClusterNetworkPolicies would share a tier with
// policies of another family, or with existing ClusterNetworkPolicies. An Accept or Pass rule in one could then bypass
// a Deny rule in the other.
func rejectMixedTiers(sources []*inputPolicy, native policy.Cluster) {
	for _, tier := range []policy.Tier{policy.Admin, policy.Baseline} {
		inTier := func(p policy.Policy) bool { return p.Tier == tier }
		users := slices.DeleteFunc(slices.Clone(sources), func(s *inputPolicy) bool { return !slices.ContainsFunc(s.output, inTier) })
		mixed := slices.ContainsFunc(native.Policies, inTier) || len(users) > 0 && users[0].family != users[len(users)-1].family
		for _, s := range users {
			if mixed && s.family != familyAdmin {
				s.root().reject(fmt.Sprintf("needs the %s tier, where policies of another type could bypass its rules or be bypassed by them", tier))
			}
		}
	}
}
