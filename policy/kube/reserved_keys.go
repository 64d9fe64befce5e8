package kube

import (
	"fmt"
	"maps"
	"slices"

	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/reservedkeys"
	"github.com/kithnet/kith/policy"
)

// reservedRequirement is a selector's requirement on one of the keys of package reservedkeys.
type reservedRequirement struct {
	metav1.LabelSelectorRequirement
	path string // field path within the selector
}

// findReservedKey returns the first requirement of s on a reserved key. s may be nil.
func findReservedKey(s *metav1.LabelSelector) (r reservedRequirement, found bool) {
	if s == nil {
		return r, false
	}
	for _, key := range slices.Sorted(maps.Keys(s.MatchLabels)) {
		if reservedkeys.IsReserved(key) {
			equality := metav1.LabelSelectorRequirement{Key: key, Operator: metav1.LabelSelectorOpIn, Values: []string{s.MatchLabels[key]}}
			return reservedRequirement{equality, ".matchLabels." + key}, true
		}
	}
	for i, e := range s.MatchExpressions {
		if reservedkeys.IsReserved(e.Key) {
			return reservedRequirement{e, fmt.Sprintf(".matchExpressions[%d]", i)}, true
		}
	}
	return r, false
}

// hasSameNamespaceValue reports whether r mentions the subject's namespace, in a valid way or not.
func (r reservedRequirement) hasSameNamespaceValue() bool {
	return r.Key == reservedkeys.Peer && slices.Contains(r.Values, reservedkeys.SameNamespace)
}

// sameNamespaceFix is the fix for reservedkeys.SameNamespace in a selector other than a peer's namespace selector, or in
// a NetworkPolicy.
func (t *translator) sameNamespaceFix() string {
	if t.policyName.Namespace == "" {
		return "use it alone in the namespaces or pods.namespaceSelector of a rule's peer"
	}
	return "remove it, and use a peer with only a podSelector for the policy's namespace"
}

// translateClusterPeerNamespaces converts the namespace selector of a ClusterNetworkPolicy's peer. The result has no pod
// selector.
func (t *translator) translateClusterPeerNamespaces(field string, s *metav1.LabelSelector) policy.Peer {
	r, found := findReservedKey(s)
	if !found || r.Key != reservedkeys.Peer {
		return policy.Peer{Namespaces: t.peerSelector(field, s)}
	}
	keyField := field + r.path
	otherValue := slices.IndexFunc(r.Values, func(value string) bool { return value != reservedkeys.SameNamespace })
	switch {
	case r.Operator != metav1.LabelSelectorOpIn:
		t.addProblem(keyField+".operator", "use In or matchLabels, and a later rule for the other namespaces", "%s does not support the operator %q", r.Key, r.Operator)
	case len(r.Values) == 0:
		t.addProblem(keyField+".values", "add the value "+reservedkeys.SameNamespace, "%s has no value", r.Key)
	case otherValue >= 0:
		t.addProblem(keyField, "use "+reservedkeys.SameNamespace+", or a nodes, networks or domainNames peer",
			"%q is not a value of %s in a ClusterNetworkPolicy", r.Values[otherValue], r.Key)
	case len(s.MatchLabels)+len(s.MatchExpressions) > 1:
		t.addProblem(keyField, "move the other keys to the subject, or to their own entries", "%s must be alone in its selector", r.Key)
	default:
		return policy.Peer{OwnNamespace: true}
	}
	return policy.Peer{}
}

// rejectReservedKey records a problem and returns true if s has a reserved key. It is used for every selector that is
// matched against labels, so that a label with such a key never gains or loses access.
func (t *translator) rejectReservedKey(field string, s *metav1.LabelSelector) bool {
	r, found := findReservedKey(s)
	if !found {
		return false
	}
	fix := "use it alone in the podSelector of a rule's peer"
	switch {
	case r.hasSameNamespaceValue():
		fix = t.sameNamespaceFix()
	case t.policyName.Namespace == "":
		fix = "use it in a NetworkPolicy, or use a nodes, networks or domainNames peer here"
	}
	t.addProblem(field+r.path, fix, "the key %s is reserved, and never matches a label", r.Key)
	return true
}

// translateReservedPeer converts a peer whose podSelector has the requirement r.
func (t *translator) translateReservedPeer(field string, d policy.Direction, p networkingv1.NetworkPolicyPeer, r reservedRequirement) policy.Peer {
	keyField := field + ".podSelector" + r.path
	switch {
	case r.hasSameNamespaceValue():
		t.addProblem(keyField, t.sameNamespaceFix(), "%s is valid only in a ClusterNetworkPolicy", reservedkeys.SameNamespace)
	case p.NamespaceSelector != nil:
		t.addProblem(field+".namespaceSelector", "remove the namespaceSelector, or move it to its own entry", "%s must be alone in its peer", r.Key)
	case len(p.PodSelector.MatchLabels)+len(p.PodSelector.MatchExpressions) > 1:
		t.addProblem(keyField, "move the other keys to their own entries", "%s must be alone in its peer", r.Key)
	case r.Operator != metav1.LabelSelectorOpIn:
		t.addProblem(keyField+".operator", "use In or matchLabels", "%s does not support the operator %q", r.Key, r.Operator)
	case len(r.Values) == 0:
		t.addProblem(keyField+".values", "add a value", "%s has no value", r.Key)
	case r.Key == reservedkeys.Peer:
		for _, value := range r.Values {
			if value != reservedkeys.APIServer {
				t.addProblem(keyField, "use "+reservedkeys.APIServer, "%q is not a value of %s", value, r.Key)
				break
			}
		}
		return policy.Peer{APIServer: true}
	case d == policy.Ingress:
		t.addProblem(keyField, "use an ipBlock", "%s is valid only in egress rules", r.Key)
	default:
		return policy.Peer{Domains: t.parseReservedDomains(keyField, r)}
	}
	return policy.Peer{}
}

// parseReservedDomains converts the values of a domain key. It reports only the first invalid value, so that a long
// list does not produce a long Event.
func (t *translator) parseReservedDomains(field string, r reservedRequirement) []policy.Domain {
	wildcard := ""
	if r.Key == reservedkeys.SubdomainsOf {
		wildcard = "*."
	}
	domains := make([]policy.Domain, len(r.Values))
	for i, name := range r.Values {
		if err := reservedkeys.CheckName(name); err != nil {
			t.addProblem(field, fmt.Sprintf("use a name such as example.com, %s for a wildcard or a longer name, or an ipBlock for an IP", reservedkeys.SubdomainsOf), "%v", err)
			return nil
		}
		domains[i] = policy.NormalizeDomain(wildcard + name)
	}
	return domains
}

// checkReservedPeerPorts records a problem if the egress rule r has an API server or domain peer that none of its ports
// can apply to.
func (t *translator) checkReservedPeerPorts(field string, r policy.Rule) {
	numeric := slices.DeleteFunc(slices.Clone(r.Ports), func(p policy.Port) bool { return p.Name != "" })
	switch {
	case r.AllPorts:
	case r.HasAPIServerPeer() && !slices.ContainsFunc(numeric, func(p policy.Port) bool { return p.Protocol == identity.TCP }):
		t.addProblem(field+".ports", "use port 443, or give the API server its own rule without ports", "the API server is reachable only on a numbered TCP port")
	case r.HasDomainPeer() && len(numeric) == 0:
		t.addProblem(field+".ports", "use a port number", "domain names have no named ports")
	}
}
