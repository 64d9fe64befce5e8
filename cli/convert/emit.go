package convert

import (
	"fmt"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/internal/reservedkeys"
	"github.com/kithnet/kith/policy"
)

// maxListLength is the maximum length of any list (rules, peers, ports) in a ClusterNetworkPolicy.
const maxListLength = 25

func (a *tierAssigner) emitNetworkPolicy(s ruleSection, namespace string, subject labels.Selector, rules []parsedRule) {
	out := policy.Rules{}
	for _, r := range rules {
		if r = a.withNetworkPolicyPeers(r, namespace); r.AllPeers || len(r.Peers) > 0 {
			out = append(out, r.Rule)
		}
	}
	a.emit(s, policy.Policy{Namespace: namespace, Subject: subject}, out)
}

// withNetworkPolicyPeers returns a copy of the rule with its peers in the form that a NetworkPolicy in the namespace
// accepts. It omits the domain names that are too long, or that exceed the namespace's limit.
func (a *tierAssigner) withNetworkPolicyPeers(r parsedRule, namespace string) parsedRule {
	if r.isForAPIServer {
		return r.withPeers([]policy.Peer{{APIServer: true}})
	}
	var domains []policy.Domain
	for _, peer := range r.filterPeers(hasDomains).Peers {
		switch domain := peer.Domains[0]; {
		case slices.Contains(domains, domain):
		case reservedkeys.CheckName(strings.TrimPrefix(string(domain), "*.")) != nil:
			r.origin.addFinding(Narrower, fmt.Sprintf("%q is too long for a NetworkPolicy, and is allowed only with --admin-accept", domain))
		case a.domainCounts[namespace] >= policy.MaxNamespaceDomains:
			r.origin.addFinding(Narrower, fmt.Sprintf("%q exceeds the limit of %d domain names in the namespace %s, and is allowed only with --admin-accept", domain, policy.MaxNamespaceDomains, namespace))
		default:
			a.domainCounts[namespace]++
			domains = append(domains, domain)
		}
	}
	r.Peers = slices.DeleteFunc(slices.Clone(r.Peers), hasDomains)
	if len(domains) > 0 {
		r.Peers = append(r.Peers, policy.Peer{Domains: domains})
	}
	return r
}

// emitClusterPolicies emits the rules as ClusterNetworkPolicies, split into as many policies as maxListLength requires.
// The rules keep their order, because the policies get ascending names, and Kith evaluates policies of equal priority
// by name.
func (a *tierAssigner) emitClusterPolicies(s ruleSection, tier policy.Tier, priority int32, rules []parsedRule) {
	var all policy.Rules
	for _, r := range rules {
		if s.origin.input.namespaceAssumed {
			r.origin.reject("needs a ClusterNetworkPolicy, which must name the policy's namespace; set metadata.namespace, or use -n")
		}
		ports := slices.Collect(slices.Chunk(r.Ports, maxListLength))
		if r.AllPorts {
			ports = [][]policy.Port{nil}
		}
		expanded := expandExcepts(r.Peers)
		for i := range expanded {
			// A ClusterNetworkPolicy has no namespace of its own, so the peer's namespace selector applies.
			expanded[i].OwnNamespace = false
		}
		for peers := range slices.Chunk(expanded, maxListLength) {
			for _, chunk := range ports {
				all = append(all, policy.Rule{Name: r.Name, Action: r.Action, Peers: peers, Ports: chunk, AllPorts: r.AllPorts})
			}
		}
	}
	for chunk := range slices.Chunk(all, maxListLength) {
		a.emit(s, policy.Policy{Tier: tier, Priority: priority, Namespaces: s.subject.namespaces, Subject: s.subject.labels}, chunk)
	}
}

// emit adds a policy to the output under an unused name.
func (a *tierAssigner) emit(s ruleSection, out policy.Policy, rules policy.Rules) {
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
}
