package least

import (
	"slices"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
)

// lastPriority is that of what every other policy of the tier Admin may overrule.
const lastPriority = 1000

// calls returns the party that a record's destination is to its source: a domain name, where the pod asked for one and a policy may name
// it, or else the address.
func (w *world) calls(from, to party, r flow.Record) party {
	if r.Destination.Domain == "" || !to.outside() || from.workload == nil || !w.open(from.workload) {
		return to
	}
	return party{domain: policy.Domain(r.Destination.Domain)}
}

// open reports whether policies of now deny a workload nothing outside the cluster. Where some do, a rule with a domain name would
// overrule them, for addresses that nobody has seen.
func (w *world) open(one *workload) bool {
	known, is := w.opened[one]
	if !is {
		known = !w.byAddress && one.selector != nil && !slices.ContainsFunc(w.Policies, func(p policy.Policy) bool {
			denies := p.Egress != nil && (p.Tier == policy.NetworkPolicy || slices.ContainsFunc(*p.Egress, func(r policy.Rule) bool { return r.Action == policy.Deny }))
			return denies && slices.ContainsFunc(one.pods, func(pod identity.Pod) bool {
				return p.Selects(pod.Namespace, w.labelsOf(pod.Namespace), labels.Set(pod.Labels))
			})
		})
		w.opened[one] = known
	}
	return known
}

func (w *world) labelsOf(namespace string) labels.Set {
	for _, n := range w.Namespaces {
		if n.Name == namespace {
			return n.Labels
		}
	}
	return nil
}

// byName returns the policy for what a workload asks for by domain names, which no NetworkPolicy can have.
func (r *Result) byName(s *workload) (Policy, bool) {
	rules := r.rulesFor(s, policy.Egress, func(p party) bool { return p.domain != "" })
	if len(rules) == 0 {
		return Policy{}, false
	}
	return Policy{For: s.describe() + ", for the domain names that it resolved", Policy: policy.Policy{
		Tier: policy.Admin, Priority: lastPriority, Namespaces: labels.SelectorFromSet(labels.Set{identity.NameLabel: s.namespace}),
		Subject: s.selector, Egress: &rules,
	}}, true
}

// named returns the rule for domain names that need the same ports.
func named(alike []*need) policy.Rule {
	rule := policy.Rule{Ports: alike[0].ports, Name: alike[0].wider}
	var all []policy.Domain
	for _, n := range alike {
		all = append(all, n.domain)
	}
	slices.Sort(all)
	rule.Peers = []policy.Peer{{Domains: slices.Compact(all)}}
	return rule
}
