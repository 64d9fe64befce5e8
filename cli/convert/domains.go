package convert

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/policy"
)

var (
	// matchAllPattern matches the Cilium patterns that match every domain name.
	matchAllPattern = regexp.MustCompile(`^\*+\.?$`)
	// subdomainsPattern matches the Cilium patterns that match subdomains at any depth.
	subdomainsPattern = regexp.MustCompile(`^\*{2,}\.[^*]+$`)
	// domainName matches the lower-case names that a ClusterNetworkPolicy accepts after its optional wildcard.
	domainName = regexp.MustCompile(`^([a-z0-9]([-\w]*[a-z0-9])?\.)+[a-z0-9]([-\w]*[a-z0-9])?$`)
	// numericSuffix matches a name whose last label is a number, such as an IPv4 address.
	numericSuffix = regexp.MustCompile(`\.[0-9]+$`)
)

// fqdnPeers converts an item of Cilium's toFQDNs. In its patterns, * matches within one label.
func (p *parser) fqdnPeers(r *ciliumRule, selector field) []policy.Peer {
	key, f := selector.oneOf("matchName", "matchPattern")
	pattern := string(policy.NormalizeDomain(strings.TrimSpace(f.scalarText())))
	// suffix is the whole pattern if it has no wildcard, and otherwise the labels that follow the last wildcard.
	suffix, wildcard := pattern, strings.LastIndex(pattern, "*")
	if wildcard >= 0 && key == "matchPattern" {
		_, suffix, _ = strings.Cut(pattern[wildcard:], ".")
	}
	switch {
	case r.Action == policy.Deny:
		f.markUnsupported("domain names cannot be denied")
	case key == "matchPattern" && matchAllPattern.MatchString(pattern):
		if f.widen(Wildcards, "all domain names can only be allowed as all external addresses") {
			return p.externalPeers(r, f, allNetworks(), nil)
		}
	case suffix != pattern && !strings.Contains(suffix, "."):
		f.markUnsupported(f.withVariableHint("a wildcard must be followed by at least two fixed labels"))
	case !domainName.MatchString(suffix) || len(suffix) > 251:
		f.markUnsupported(f.withVariableHint(fmt.Sprintf("%q is not a domain name of two or more labels", f.scalarText())))
	case numericSuffix.MatchString(suffix):
		f.markUnsupported(fmt.Sprintf("%q is not a domain name; use toCIDR for an IP", f.scalarText()))
	case subdomainsPattern.MatchString(pattern):
		f.warn("matches subdomains at any depth, as in Cilium 1.19; earlier versions match one label")
		return p.domainPeers(f, "*."+suffix)
	case suffix == pattern:
		return p.domainPeers(f, pattern)
	case f.widen(Wildcards, fmt.Sprintf("%q can only be allowed as all subdomains of %s, at any depth", pattern, suffix)):
		return p.domainPeers(f, "*."+suffix)
	}
	return nil
}

func (p *parser) domainPeers(f field, name string) []policy.Peer {
	p.addNote("domain names are allowed even if no Cilium rule inspected the pod's DNS traffic, without which Cilium allows none")
	if strings.HasSuffix(name, ".cluster.local") {
		f.markUnsupported("a name in the cluster's domain resolves to Services or pods, which toFQDNs does not match; select the pods instead")
	} else if p.AdminAccept {
		f.warn("becomes an Admin-tier Accept rule, which overrides NetworkPolicies and the Baseline tier, even if the name resolves to a cluster IP")
	}
	return []policy.Peer{{Domains: []policy.Domain{policy.Domain(name)}}}
}

// checkDNSServers warns about a DNS rule whose servers may not be the cluster's. Cilium learns names from every server
// that a DNS rule covers, but Kith learns them only from the servers that it trusts.
func (r *ciliumRule) checkDNSServers() {
	mayBeUntrusted := func(p policy.Peer) bool {
		if p.Block != nil {
			return !isInside(p.Block.CIDR, linkLocalNetworks())
		}
		return p.SelectsPods() && !podSelector{p.Namespaces, p.Pods}.mayOverlap(clusterDNSPods())
	}
	for _, ports := range r.origin.lookup("toPorts").items() {
		if dns := ports.lookup("rules").lookup("dns"); dns.present() && slices.ContainsFunc(r.Peers, mayBeUntrusted) {
			dns.warn("add this rule's DNS servers to policy.nameServers in Kith's configuration, unless they are the cluster's or the nodes'; " +
				"otherwise the names that pods resolve there stay blocked")
		}
	}
}

func clusterDNSPods() podSelector {
	return podSelector{labels.Everything(), labels.SelectorFromValidatedSet(labels.Set{"k8s-app": "kube-dns"})}.inNamespace("kube-system")
}

func hasDomains(p policy.Peer) bool { return len(p.Domains) > 0 }
