package compile

import (
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

// scopedDomain identifies the dynamic sets of a domain. Each namespace has its own sets for the domains in its
// NetworkPolicies, so that it cannot fill those of another namespace. ClusterNetworkPolicies have no namespace.
type scopedDomain struct {
	namespace string
	name      policy.Domain
}

// setName returns the name of one of the domain's sets. kind is a prefix such as ruleset.SetDNS4.
func (d scopedDomain) setName(kind string) string {
	if d.namespace != "" {
		kind += d.namespace + "/"
	}
	return ruleset.DomainSet(kind, d.name)
}

func (d scopedDomain) setNames() []string {
	return []string{d.setName(ruleset.SetDNS4), d.setName(ruleset.SetDNS6), d.setName(ruleset.SetActive4), d.setName(ruleset.SetActive6)}
}

func (d scopedDomain) answerElement(pod, address netip.Addr) ruleset.ElementChange {
	return ruleset.ElementChange{
		Set: d.setName(byFamily(address, ruleset.SetDNS4, ruleset.SetDNS6)), Key: ruleset.ExactKey(ruleset.AddrPart(pod), ruleset.AddrPart(address)),
	}
}

// IsSharedDomainSet reports whether one of a domain's sets is for ClusterNetworkPolicies, and so for all namespaces.
func IsSharedDomainSet(name string) bool { return !strings.Contains(name, "/") }

// OpenConnectionElement converts an element from [DNSClient.AnswerElements] into the element that lets only the
// established connections between the same two IPs continue.
func OpenConnectionElement(e ruleset.ElementChange) ruleset.ElementChange {
	if domain, is4 := strings.CutPrefix(e.Set, ruleset.SetDNS4); is4 {
		e.Set = ruleset.SetActive4 + domain
	} else {
		e.Set = ruleset.SetActive6 + strings.TrimPrefix(e.Set, ruleset.SetDNS6)
	}
	return e
}

// DNSClient is a local pod whose DNS responses must be inspected. It has no domains if all of its FQDN rules are in
// audit mode.
type DNSClient struct {
	Interface        string // host veth; distinguishes the pod from a later one with the same IP
	Namespace        string
	Addresses        []netip.Addr
	Domains          []policy.Domain // the domains in the pod's ClusterNetworkPolicies, sorted
	NamespaceDomains []policy.Domain // the domains in the pod's NetworkPolicies, sorted
	// RecordOnly is true for a pod without FQDN rules. Its responses only name the peers in flow records.
	RecordOnly bool
}

// AnswerElements returns the set elements to add when the pod resolves name to address: one for each matching domain
// and each pod IP of the same family. Those for ClusterNetworkPolicies come first.
func (l DNSClient) AnswerElements(name policy.Domain, address netip.Addr) []ruleset.ElementChange {
	var out []ruleset.ElementChange
	add := func(namespace string, domains []policy.Domain) {
		for _, d := range domains {
			for _, own := range l.Addresses {
				if own.Is4() == address.Is4() && d.Matches(name) {
					out = append(out, scopedDomain{namespace, d}.answerElement(own, address))
				}
			}
		}
	}
	add("", l.Domains)
	add(l.Namespace, l.NamespaceDomains)
	return out
}

// Sets returns the names of the sets to which AnswerElements can add elements.
func (l DNSClient) Sets() (names []string) {
	add := func(namespace string, domains []policy.Domain) {
		for _, name := range domains {
			d := scopedDomain{namespace, name}
			names = append(names, d.setName(ruleset.SetDNS4), d.setName(ruleset.SetDNS6))
		}
	}
	add("", l.Domains)
	add(l.Namespace, l.NamespaceDomains)
	return names
}

// DNSClients returns the local pods that have FQDN rules as of the last Commit, keyed by each of their IPs.
func (c *Compiler) DNSClients() map[netip.Addr]DNSClient {
	if len(c.sets.domainChains.domainRefs)+len(c.policies.auditPolicies.withDomains) == 0 {
		return map[netip.Addr]DNSClient{}
	}
	out := c.AllDNSClients()
	maps.DeleteFunc(out, func(_ netip.Addr, l DNSClient) bool { return l.RecordOnly })
	return out
}

// AllDNSClients is like DNSClients, but also returns the local pods without FQDN rules.
func (c *Compiler) AllDNSClients() map[netip.Addr]DNSClient {
	out := map[netip.Addr]DNSClient{}
	for _, a := range c.attachments.byInterface {
		l := a.dnsClient()
		l.RecordOnly = !a.hasDomainRules() && !c.hasAuditedDomainRules(a)
		for _, address := range a.Addresses {
			if c.attachments.ownsAddress(a, address) {
				out[address] = l
			}
		}
	}
	return out
}

// hasAuditedDomainRules reports whether a policy in audit mode with FQDN rules selects the attachment's pod.
func (c *Compiler) hasAuditedDomainRules(a *attachmentState) bool {
	subject, audited := c.identities.LookupPod(a.Pod, a.UID), c.policies.auditPolicies
	if subject == nil {
		return false
	}
	for _, namespace := range []string{"", a.Pod.Namespace} {
		for name := range audited.withDomains[namespace] {
			if audited.policies[namespace][name].Selects(subject.Namespace(), subject.NamespaceLabels(), subject.Labels()) {
				return true
			}
		}
	}
	return false
}

// hasDomainRules reports whether a current or scheduled policy of the pod names a domain.
func (a *attachmentState) hasDomainRules() bool {
	return slices.ContainsFunc(a.chains(), func(ch *policyChain) bool { return len(ch.domains) > 0 })
}

// dnsClient returns the pod's DNSClient. It includes policies that are scheduled to start later, because the pod may
// resolve a name now and still use the cached answer after such a policy has started.
func (a *attachmentState) dnsClient() DNSClient {
	l := DNSClient{Interface: a.Interface, Namespace: a.Pod.Namespace, Addresses: a.Addresses}
	for _, ch := range a.chains() {
		if ch.tier == policy.NetworkPolicy {
			l.NamespaceDomains = sortedUnion(l.NamespaceDomains, ch.domains)
		} else {
			l.Domains = sortedUnion(l.Domains, ch.domains)
		}
	}
	return l
}

// sortedUnion merges two sorted lists. The result may be one of them.
func sortedUnion(a, b []policy.Domain) []policy.Domain {
	switch {
	case len(b) == 0:
		return a
	case len(a) == 0:
		return b
	}
	return sortedDistinct(slices.Concat(a, b))
}

// sortedDistinct sorts domains in place, and removes duplicates.
func sortedDistinct(domains []policy.Domain) []policy.Domain {
	slices.Sort(domains)
	return slices.Compact(domains)
}

// domainsOf returns the domains in the rules of groups, sorted.
func domainsOf(groups []*ruleGroup) (all []policy.Domain) {
	for _, x := range groups {
		for _, r := range x.domainRules {
			all = append(all, r.domains...)
		}
	}
	return sortedDistinct(all)
}
