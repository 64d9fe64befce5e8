package convert

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/policy"
)

// Options describe the cluster, and the conversions that the user has permitted.
type Options struct {
	Pods, Nodes []netip.Prefix
	// APIServers, if set, replaces the api-server peer with these addresses.
	APIServers []netip.Prefix
	// IngressPods select the ingress controller that replaces Cilium's.
	IngressPods []policy.Peer
	// AdminAccept converts domain names to Admin-tier Accept rules instead of NetworkPolicy peers.
	AdminAccept bool
	AllowWider  []Widening
}

// validate requires the same IP families in the pod and node ranges. Otherwise, a CIDR rule of one family would exclude
// only the pods or only the nodes.
func (o Options) validate() error {
	if len(o.Pods) == 0 || len(o.Nodes) == 0 {
		return nil
	}
	for _, family := range allNetworks() {
		has, lacks := "--pod-cidr", "--node-cidr"
		if hasFamilyOf(o.Nodes, family) {
			has, lacks = lacks, has
		}
		if hasFamilyOf(o.Pods, family) != hasFamilyOf(o.Nodes, family) {
			return fmt.Errorf("%s has an %s range, but %s has none: list the same IP families in both", has, phrase.Family(family.Addr()), lacks)
		}
	}
	return nil
}

// Widening is a kind of conversion that allows more traffic than the original policy.
type Widening string

// The widenings.
const (
	// Wildcards converts a domain pattern to all subdomains of its fixed suffix.
	Wildcards Widening = "wildcards"
	// DNSNames allows DNS queries for all names where the original lists some.
	DNSNames Widening = "dns-names"
	// Layer7 allows a whole port where the original filters requests.
	Layer7 Widening = "layer7"
	// ExternalIngress permits an ingress denial that blocks only pods, if a ClusterNetworkPolicy must express the
	// denial. The ingress rules of that kind cannot match other sources.
	ExternalIngress Widening = "external-ingress"
	// ForwardedClients allows ingress from nodes along with ingress from everywhere outside the cluster.
	ForwardedClients Widening = "forwarded-clients"
	// AllNodes allows egress to all nodes where the original allows only the pod's own node, or only the others.
	AllNodes Widening = "all-nodes"
	// APIServerPort allows the API server's actual port where the original allows port 443.
	APIServerPort Widening = "api-server-port"
	// IPBlocks keeps a NetworkPolicy whose ipBlock matches pods or nodes, which it does not under Cilium.
	IPBlocks Widening = "ip-blocks"
)

// widenings returns all kinds of Widening.
func widenings() []Widening {
	return []Widening{Wildcards, DNSNames, Layer7, ExternalIngress, ForwardedClients, AllNodes, APIServerPort, IPBlocks}
}

// WideningNames returns the values that ParseWidening accepts.
func WideningNames() (out []string) {
	for _, w := range widenings() {
		out = append(out, string(w))
	}
	return append(out, "all")
}

// ParseWidening parses the name of a Widening, or "all".
func ParseWidening(name string) ([]Widening, error) {
	switch {
	case name == "all":
		return widenings(), nil
	case slices.Contains(widenings(), Widening(name)):
		return []Widening{Widening(name)}, nil
	}
	return nil, fmt.Errorf("%q is not one of %s", name, strings.Join(WideningNames(), ", "))
}

// ParsePods parses NAMESPACE, or NAMESPACE/SELECTOR with a label selector in kubectl's syntax.
func ParsePods(text string) (policy.Peer, error) {
	namespace, selector, hasSelector := strings.Cut(text, "/")
	pods, err := labels.Parse(selector)
	isComparison := func(r labels.Requirement) bool { return r.Operator() == "gt" || r.Operator() == "lt" }
	if err != nil || len(validation.IsDNS1123Label(namespace)) > 0 || hasSelector && pods.Empty() || slices.ContainsFunc(requirements(pods), isComparison) {
		return policy.Peer{}, fmt.Errorf("%q is not NAMESPACE or NAMESPACE/SELECTOR, such as traefik/app.kubernetes.io/name=traefik", text)
	}
	return podSelector{labels.Everything(), pods}.inNamespace(namespace).peer(), nil
}

// ParseNetwork parses a CIDR or a single IP.
func ParseNetwork(text string) (netip.Prefix, error) {
	if a, err := netip.ParseAddr(text); err == nil && a.Zone() == "" {
		return netip.PrefixFrom(a, a.BitLen()), nil
	}
	p, err := netip.ParsePrefix(text)
	if err != nil {
		return p, fmt.Errorf("%q is not a CIDR or an IP", text)
	}
	return p.Masked(), nil
}
