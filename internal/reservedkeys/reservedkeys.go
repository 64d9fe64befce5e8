// Package reservedkeys defines the reserved selector keys with which a NetworkPolicy names the API server or a domain,
// and a ClusterNetworkPolicy the subject's namespace. It builds the selectors that use the keys. In a NetworkPolicy,
// such a selector is the podSelector of a peer that has no other field:
//
//	networkingv1.NetworkPolicyPeer{PodSelector: reservedkeys.APIServerSelector()}
//
// Out of scope: translating these selectors to the policy model (policy/kube).
package reservedkeys

import (
	"fmt"
	"regexp"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/validation"
)

// The reserved selector keys. They never match a label of a pod or a namespace.
const (
	// Peer names a part of the cluster: APIServer in a NetworkPolicy, or SameNamespace in a ClusterNetworkPolicy.
	Peer = "kith.network/peer"
	// Domain names a domain, without its subdomains. It is valid only in egress rules.
	Domain = "kith.network/domain"
	// SubdomainsOf names the subdomains of a domain at any depth, without the domain itself. It is valid only in egress
	// rules.
	SubdomainsOf = "kith.network/subdomains-of"
)

// APIServer is the value of Peer for the Kubernetes API server. In an egress rule it means the endpoints of the Service
// default/kubernetes, on their TCP port only, provided that the rule has no ports or lists that port or 443. In an
// ingress rule it means the nodes that have those endpoints' IPs.
const APIServer = "api-server"

// SameNamespace is the value of Peer for the namespace of the pod that a policy applies to. It is valid only in a
// ClusterNetworkPolicy, as the whole namespace selector of a peer.
const SameNamespace = "same-namespace"

// IsReserved reports whether key is one of the reserved selector keys.
func IsReserved(key string) bool { return key == Peer || key == Domain || key == SubdomainsOf }

// APIServerSelector returns the podSelector of a peer that names the API server.
func APIServerSelector() *metav1.LabelSelector { return selector(Peer, []string{APIServer}) }

// SameNamespaceSelector returns the namespace selector of a ClusterNetworkPolicy's peer in the subject's namespace.
func SameNamespaceSelector() *metav1.LabelSelector { return selector(Peer, []string{SameNamespace}) }

// DomainSelector returns the podSelector of a peer that names one or more domains. Each name must pass CheckName.
func DomainSelector(names ...string) *metav1.LabelSelector { return selector(Domain, names) }

// SubdomainsSelector returns the podSelector of a peer that names all subdomains of one or more domains. For
// "*.example.org", pass "example.org". Each name must pass CheckName.
func SubdomainsSelector(names ...string) *metav1.LabelSelector { return selector(SubdomainsOf, names) }

// selector returns an equality for a single value, and otherwise an In expression with sorted, distinct values.
func selector(key string, values []string) *metav1.LabelSelector {
	values = slices.Compact(slices.Sorted(slices.Values(values)))
	if len(values) == 1 {
		return &metav1.LabelSelector{MatchLabels: map[string]string{key: values[0]}}
	}
	return &metav1.LabelSelector{MatchExpressions: []metav1.LabelSelectorRequirement{{Key: key, Operator: metav1.LabelSelectorOpIn, Values: values}}}
}

// namePattern matches domain names of two or more labels that are also valid label values, which cannot start with an
// underscore.
var namePattern = regexp.MustCompile(`^[a-zA-Z0-9]([-\w]*[a-zA-Z0-9])?(\.\w([-\w]*[a-zA-Z0-9])?)*\.([a-zA-Z]|\w[-\w]*[a-zA-Z0-9])$`)

// numericSuffix matches a name whose last label is a number, such as an IPv4 address. No top-level domain is a number.
var numericSuffix = regexp.MustCompile(`\.[0-9]+$`)

// CheckName returns an error unless name can be a value of Domain or SubdomainsOf. Such a value is a domain name of at
// least two labels and at most 63 characters, without a wildcard or a trailing dot.
func CheckName(name string) error {
	switch {
	case len(name) > validation.LabelValueMaxLength:
		return fmt.Errorf("%q has %d characters, and a selector's value may have at most %d", name, len(name), validation.LabelValueMaxLength)
	case numericSuffix.MatchString(name):
		return fmt.Errorf("%q ends in a number, so it is not a domain name", name)
	case !namePattern.MatchString(name):
		return fmt.Errorf("%q is not a domain name of two or more labels that starts and ends with a letter or digit", name)
	}
	return nil
}
