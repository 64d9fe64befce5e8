package policy

import (
	"cmp"
	"slices"
	"strings"
)

// MaxNamespaceDomains limits the domain names in all NetworkPolicies of one namespace. A name counts each time that a
// rule lists it. The limit bounds the nftables sets and rules that a namespace can create on a node, and with them the
// time for which its changes can delay those of other namespaces. ClusterNetworkPolicies do not count.
const MaxNamespaceDomains = 256

// DomainCount returns the number of domain names in the rule.
func (r Rule) DomainCount() (n int) {
	for _, p := range r.Peers {
		n += len(p.Domains)
	}
	return n
}

// HasDomainPeer reports whether an egress rule of p has a domain name peer.
func (p Policy) HasDomainPeer() bool {
	return p.Egress != nil && slices.ContainsFunc(*p.Egress, Rule.HasDomainPeer)
}

// CompareForDomainLimit sorts the NetworkPolicies of a namespace in the order in which they use MaxNamespaceDomains:
// oldest first, then by name. A policy that is not in a cluster yet is the newest. Policies that are annotated with the
// audit mode come last, so that a draft cannot take the share of an enforced policy.
func (p Policy) CompareForDomainLimit(q Policy) int {
	rank := func(p Policy) (n int) {
		if p.Mode == Audit {
			n += 2
		}
		if p.Created.IsZero() {
			n++
		}
		return n
	}
	return cmp.Or(cmp.Compare(rank(p), rank(q)), p.Created.Compare(q.Created), strings.Compare(p.Name, q.Name))
}

// WithinDomainLimit returns a copy of p that has at most available domain names, and the number that it has. Each rule
// that does not fit fails closed, and keeps its original in OverDomainLimit. Such a rule uses none of the limit, so
// later rules may still fit. Rules that an earlier call closed are considered again.
func (p Policy) WithinDomainLimit(available int) (limited Policy, used int) {
	if p.Egress == nil {
		return p, 0
	}
	original := p.Egress
	for i, r := range *original {
		wasClosed := r.OverDomainLimit != nil
		if wasClosed {
			r = *r.OverDomainLimit
		}
		fits := used+r.DomainCount() <= available
		if fits {
			used += r.DomainCount()
		}
		if fits != wasClosed {
			continue
		}
		if p.Egress == original {
			p.Egress = new(slices.Clone(*original))
		}
		if !fits {
			written := r
			r = written.failClosed()
			r.OverDomainLimit = &written
		}
		(*p.Egress)[i] = r
	}
	return p, used
}

// LimitDomains returns a copy of all in which the rules that exceed MaxNamespaceDomains fail closed. The result depends
// only on the policies, so that every node and the CLI close the same rules.
func LimitDomains(all []Policy) []Policy {
	var order []int
	for i, p := range all {
		if p.Tier == NetworkPolicy && p.Egress != nil {
			order = append(order, i)
		}
	}
	slices.SortFunc(order, func(i, j int) int { return all[i].CompareForDomainLimit(all[j]) })
	limited, usedByNamespace := slices.Clone(all), map[string]int{}
	for _, i := range order {
		var used int
		limited[i], used = all[i].WithinDomainLimit(MaxNamespaceDomains - usedByNamespace[all[i].Namespace])
		usedByNamespace[all[i].Namespace] += used
	}
	return limited
}
