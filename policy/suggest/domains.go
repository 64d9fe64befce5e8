package suggest

import (
	"fmt"
	"net/netip"
	"slices"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/reservedkeys"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
)

// destinationFor returns the endpoint that a rule should use as the destination of r. That is the domain name that the
// source resolved, if the destination is external, the DNS answer had not expired, and the source may use domain rules.
// Otherwise it is the endpoint to.
func (cs *clusterSnapshot) destinationFor(from, to endpoint, r flow.Record) endpoint {
	names := r.Destination.Domains()
	i := slices.IndexFunc(names, func(name string) bool { return reservedkeys.CheckName(name) == nil })
	if i < 0 || r.Destination.DomainExpired || !to.isExternal() || from.workload == nil || !cs.canUseDomains(from.workload) {
		return to
	}
	return endpoint{domain: policy.Domain(names[i])}
}

// canUseDomains reports whether a workload's rules may use domain names. It returns false if a Baseline policy can deny
// the workload's egress: a NetworkPolicy would override the denial for any IP that the name resolves to.
func (cs *clusterSnapshot) canUseDomains(wl *workload) bool {
	allowed, cached := cs.domainsAllowed[wl]
	if !cached {
		allowed = !cs.byAddress && !slices.ContainsFunc(cs.baseline, func(p policy.Policy) bool {
			denies := p.Egress != nil && slices.ContainsFunc(*p.Egress, func(r policy.Rule) bool { return r.Action == policy.Deny })
			return denies && slices.ContainsFunc(wl.pods, func(pod identity.Pod) bool {
				return p.Selects(pod.Namespace, cs.namespaceLabels(pod.Namespace), labels.Set(cs.pods[pod.Key()].Labels))
			})
		})
		cs.domainsAllowed[wl] = allowed
	}
	return allowed
}

func (cs *clusterSnapshot) namespaceLabels(namespace string) labels.Set {
	for _, n := range cs.Namespaces {
		if n.Name == namespace {
			return labels.Merge(n.Labels, labels.Set{identity.NameLabel: namespace})
		}
	}
	return nil
}

// noteExternalDestinations warns about egress rules with IPs where a domain name would last longer.
func (r *Result) noteExternalDestinations(req Request) {
	if req.ByAddress || !slices.Contains(req.Directions, policy.Egress) {
		return
	}
	var unnamed []string
	for _, t := range r.allowedTraffic {
		if !r.isSubject[t.from.workload] || !t.to.isExternal() || t.isDNS() || !r.snapshot.needsRule(t, policy.Egress) {
			continue
		}
		switch {
		case t.to.domain != "":
		case t.recordedDomain != "" && reservedkeys.CheckName(t.recordedDomain) != nil:
			r.addUndecided("%s gets a rule for IPs that may change, because %v; allow a parent domain with %s, or pass --addresses",
				t.from.workload, reservedkeys.CheckName(t.recordedDomain), reservedkeys.SubdomainsOf)
		case t.recordedDomain != "":
			reason := "a Baseline policy denies some of its egress, which a domain rule could override"
			if t.domainExpired {
				reason = "it connects after its DNS answer for " + t.recordedDomain + " has expired; make it resolve the name again, or the rule fails when the IP changes"
			}
			r.addNote("%s is allowed to reach %s by IP instead of by name: %s", t.from.workload, t.to.displayName(), reason)
		case r.uncapturedDNSServerOf(t.from.workload) != "":
			r.addUndecided("%s uses the name server %s, and no domain name was recorded, so its rules list IPs that may change; "+
				"have the server added to policy.nameServers, or pass --addresses", t.from.workload, r.uncapturedDNSServerOf(t.from.workload))
		case !slices.Contains(unnamed, t.from.displayName()):
			unnamed = append(unnamed, t.from.displayName())
		}
	}
	if len(unnamed) > 0 && !r.snapshot.isForOneConnection {
		r.addNote("rules for %s have external IPs for which no domain name was recorded; the pods use IPs, or resolved a name while no agent recorded names",
			joinNames(unnamed))
	}
}

// uncapturedDNSServerOf returns an external DNS server of a workload for which no domain name was recorded, or "".
func (r *Result) uncapturedDNSServerOf(w *workload) (server string) {
	for _, t := range r.allowedTrafficOf[w] {
		switch {
		case t.from.workload != w:
		case t.recordedDomain != "":
			return ""
		case t.isDNS() && t.to.isExternal() && !t.to.address.IsLinkLocalUnicast():
			server = t.to.displayName()
		}
	}
	return server
}

// domainPorts returns the keys, without a destination, of the traffic that goes to a domain name.
func domainPorts(all []*trafficGroup) map[trafficKey]bool {
	ports := map[trafficKey]bool{}
	for _, t := range all {
		if t.to.domain != "" {
			ports[t.withoutDestination()] = true
		}
	}
	return ports
}

func (k trafficKey) withoutDestination() trafficKey {
	k.to = endpoint{}
	return k
}

// checkDomainLimit returns an error if a rule of the added policies would fail closed, because its namespace has too
// many domain names.
func checkDomainLimit(existing, added []policy.Policy) error {
	for _, p := range policy.LimitDomains(slices.Concat(existing, added))[len(existing):] {
		if p.Egress != nil && slices.ContainsFunc(*p.Egress, func(r policy.Rule) bool { return r.OverDomainLimit != nil }) {
			return fmt.Errorf("with %s, the namespace's NetworkPolicies would exceed their limit of %d domain names: "+
				"replace names in existing policies with %s, or use --addresses", p.Key(), policy.MaxNamespaceDomains, reservedkeys.SubdomainsOf)
		}
	}
	return nil
}

// domainRule returns one rule for domain names that need the same ports.
func domainRule(peerGroup []*peerPorts) policy.Rule {
	rule := policy.Rule{Ports: peerGroup[0].ports}
	var all []policy.Domain
	for _, n := range peerGroup {
		all = append(all, n.domain)
	}
	slices.Sort(all)
	rule.Peers = []policy.Peer{{Domains: slices.Compact(all)}}
	return rule
}

// unresolvedIPRule returns one rule for exactly the given external IPs.
func unresolvedIPRule(peerGroup []*peerPorts) policy.Rule {
	rule := policy.Rule{Ports: peerGroup[0].ports, Name: "IPs without a valid DNS answer, which a domain rule would not allow"}
	for _, n := range peerGroup {
		rule.Peers = append(rule.Peers, policy.Peer{Block: &policy.IPBlock{CIDR: netip.PrefixFrom(n.address, n.address.BitLen())}})
	}
	return rule
}
