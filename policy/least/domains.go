package least

import (
	"slices"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
)

// lowestPrecedence is the largest valid ClusterNetworkPolicy priority. Larger numbers are evaluated later, so any other
// Admin policy can override the generated policy.
const lowestPrecedence = 1000

// destinationFor returns the endpoint that a rule should use as the destination of r. That is the domain name that the
// source resolved, if the destination is external and the source may use domain rules. Otherwise it is the endpoint to.
func (cs *clusterSnapshot) destinationFor(from, to endpoint, r flow.Record) endpoint {
	if r.Destination.Domain == "" || !to.isExternal() || from.workload == nil || !cs.canUseDomains(from.workload) {
		return to
	}
	return endpoint{domain: policy.Domain(r.Destination.Domain)}
}

// canUseDomains reports whether a workload's rules may use domain names. It returns false if an existing policy can
// deny the workload's egress: domain rules are in the Admin tier, so they would override the denial for any IP that the
// name resolves to.
func (cs *clusterSnapshot) canUseDomains(wl *workload) bool {
	allowed, cached := cs.domainsAllowed[wl]
	if !cached {
		allowed = !cs.disableDomainRules && wl.selector != nil && !slices.ContainsFunc(cs.Policies, func(p policy.Policy) bool {
			denies := p.Egress != nil && (p.Tier == policy.NetworkPolicy || slices.ContainsFunc(*p.Egress, func(r policy.Rule) bool { return r.Action == policy.Deny }))
			return denies && slices.ContainsFunc(wl.pods, func(pod identity.Pod) bool {
				return p.Selects(pod.Namespace, cs.namespaceLabels(pod.Namespace), labels.Set(pod.Labels))
			})
		})
		cs.domainsAllowed[wl] = allowed
	}
	return allowed
}

func (cs *clusterSnapshot) namespaceLabels(namespace string) labels.Set {
	for _, n := range cs.Namespaces {
		if n.Name == namespace {
			return n.Labels
		}
	}
	return nil
}

// domainPolicyFor returns a ClusterNetworkPolicy for a workload's traffic to domain names, which a NetworkPolicy cannot
// express.
func (r *Result) domainPolicyFor(s *workload) (Policy, bool) {
	rules := r.rulesForPeers(s, policy.Egress, func(p endpoint) bool { return p.domain != "" })
	if len(rules) == 0 {
		return Policy{}, false
	}
	return Policy{For: s.describe() + ", for the domain names that it resolved", Policy: policy.Policy{
		Tier: policy.Admin, Priority: lowestPrecedence, Namespaces: labels.SelectorFromSet(labels.Set{identity.NameLabel: s.namespace}),
		Subject: s.selector, Egress: &rules,
	}}, true
}

// domainRule returns one rule for domain names that need the same ports.
func domainRule(peerGroup []*peerPorts) policy.Rule {
	rule := policy.Rule{Ports: peerGroup[0].ports, Name: peerGroup[0].rangeNote}
	var all []policy.Domain
	for _, n := range peerGroup {
		all = append(all, n.domain)
	}
	slices.Sort(all)
	rule.Peers = []policy.Peer{{Domains: slices.Compact(all)}}
	return rule
}
