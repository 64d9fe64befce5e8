package convert

import (
	"fmt"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/internal/peerkeys"
	"github.com/kithnet/kith/policy"
)

// maxListLength is the maximum length of any list (rules, peers, ports) in a ClusterNetworkPolicy.
const maxListLength = 25

func (a *tierAssigner) emitNetworkPolicy(s ruleSection, namespace string, subject labels.Selector, rules []parsedRule) {
	out := policy.Rules{}
	for _, r := range rules {
		if r = r.withReservedSelectors(); r.AllPeers || len(r.Peers) > 0 {
			out = append(out, r.Rule)
		}
	}
	a.emit(s, policy.Policy{Namespace: namespace, Subject: subject}, out)
}

// withReservedSelectors returns a copy of the rule in which pod selectors with the reserved keys replace the API server
// and domain names.
func (r parsedRule) withReservedSelectors() parsedRule {
	var selectors []*metav1.LabelSelector
	if r.specialPeer == apiServerPeer {
		selectors = append(selectors, peerkeys.APIServerSelector())
	}
	var names, parents []string
	for _, peer := range r.filterPeers(hasDomains).Peers {
		name, subdomains := strings.CutPrefix(string(peer.Domains[0]), "*.")
		switch err := peerkeys.CheckName(name); {
		case err != nil:
			r.origin.addFinding(Narrower, err.Error()+"; it is allowed only with --admin-accept")
		case subdomains:
			parents = append(parents, name)
		default:
			names = append(names, name)
		}
	}
	if len(names) > 0 {
		selectors = append(selectors, peerkeys.DomainSelector(names...))
	}
	if len(parents) > 0 {
		selectors = append(selectors, peerkeys.SubdomainsSelector(parents...))
	}
	r.Peers = slices.DeleteFunc(slices.Clone(r.Peers), hasDomains)
	for _, selector := range selectors {
		pods, _ := metav1.LabelSelectorAsSelector(selector) // the names were checked
		r.Peers = append(r.Peers, policy.Peer{OwnNamespace: true, Pods: pods})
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
