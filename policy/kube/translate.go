package kube

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// Problem is an invalid or unsupported field of a policy, with a suggested fix.
type Problem struct {
	Policy  policy.Name
	Field   string
	Message string
	Fix     string
}

func (p Problem) Error() string {
	kind := "network policy"
	if p.Policy.Namespace == "" {
		kind = "cluster network policy"
	}
	return fmt.Sprintf("%s %s: %s: %s; %s", kind, p.Policy, p.Field, p.Message, p.Fix)
}

// Translate converts a NetworkPolicy to the policy model. Invalid parts fail closed: the result may allow less than the
// author intended, but never more.
func Translate(np *networkingv1.NetworkPolicy) (policy.Policy, []Problem) { return translate(np, nil) }

func translate(np *networkingv1.NetworkPolicy, selectors *selectorCache) (policy.Policy, []Problem) {
	t := translator{policyName: policy.Name{Namespace: np.Namespace, Name: np.Name}, selectors: selectors}
	p := policy.Policy{Namespace: np.Namespace, Name: np.Name, Subject: t.subjectSelector(np.Spec.PodSelector)}
	ingress, egress := t.policyTypes(np.Spec)
	scopeInvalid := len(t.problems) > 0
	in := make(policy.Rules, t.limitRuleCount("ingress", len(np.Spec.Ingress)))
	for i, r := range np.Spec.Ingress[:len(in)] {
		in[i] = t.translateRule(fmt.Sprintf("spec.ingress[%d]", i), policy.Ingress, r.From, r.Ports)
	}
	out := make(policy.Rules, t.limitRuleCount("egress", len(np.Spec.Egress)))
	for i, r := range np.Spec.Egress[:len(out)] {
		out[i] = t.translateRule(fmt.Sprintf("spec.egress[%d]", i), policy.Egress, r.To, r.Ports)
	}
	// Rules for a direction that is not in policyTypes have no effect. They were still validated above, because the API
	// server validates them too.
	if ingress {
		p.Ingress = &in
	}
	if egress {
		p.Egress = &out
	}
	if scopeInvalid {
		allowNothing(p.Ingress, p.Egress)
	}
	p.Mode, p.Window = t.parseMode(np.Annotations), t.parseEnforcementWindow(np.Annotations)
	p.OnTrial = np.Annotations[policy.TrialKey] != ""
	p.Created = np.CreationTimestamp.UTC()
	return p, t.problems
}

// ModeField is the field path of the annotation that selects audit or enforce mode.
const ModeField = "metadata.annotations." + identity.ModeKey

// parseMode returns the mode in a policy's annotations. An invalid value is recorded as a problem and means Enforce.
func (t *translator) parseMode(annotations map[string]string) policy.Mode {
	text, present := identity.ModeOf(annotations)
	if !present {
		return policy.ModeUnset
	}
	m, known := policy.ParseMode(text)
	if !known {
		t.addProblem(ModeField, "use audit or enforce, or remove the annotation", "%q is not a mode: the policy is enforced", text)
	}
	return m
}

// limitRuleCount returns how many of a direction's rules to translate, and records a problem if there are more than
// MaxRules.
func (t *translator) limitRuleCount(direction string, rules int) int {
	if rules <= policy.MaxRules {
		return rules
	}
	t.addProblem(fmt.Sprintf("spec.%s[%d]", direction, policy.MaxRules), "split it into several policies",
		"a policy may have at most %d rules per direction: this rule and later ones allow nothing", policy.MaxRules)
	return policy.MaxRules
}

// allowNothing makes every rule match nothing. It is used if the pod selector or policy types are invalid. The policy
// is then applied to all pods or both directions, so its rules could otherwise grant access to pods that other policies
// isolate.
func allowNothing(directions ...*policy.Rules) {
	for _, rules := range directions {
		if rules != nil {
			clear(*rules)
		}
	}
}

// translator converts the fields of one policy and collects their problems.
type translator struct {
	policyName policy.Name
	problems   []Problem
	selectors  *selectorCache
}

func (t *translator) addProblem(field, fix, format string, args ...any) {
	t.problems = append(t.problems, Problem{Policy: t.policyName, Field: field, Message: fmt.Sprintf(format, args...), Fix: fix})
}

// subjectSelector converts spec.podSelector. An invalid selector selects all pods of the namespace.
func (t *translator) subjectSelector(s metav1.LabelSelector) labels.Selector {
	if sel, ok := t.parseSelector("spec.podSelector", &s); ok {
		return sel
	}
	return labels.Everything()
}

// policyTypes reports which directions a policy isolates. As in the API, an empty list means ingress, plus egress if
// there are egress rules. An invalid type isolates both.
func (t *translator) policyTypes(s networkingv1.NetworkPolicySpec) (ingress, egress bool) {
	if len(s.PolicyTypes) == 0 {
		return true, len(s.Egress) > 0
	}
	for i, typ := range s.PolicyTypes {
		switch typ {
		case networkingv1.PolicyTypeIngress:
			ingress = true
		case networkingv1.PolicyTypeEgress:
			egress = true
		default:
			t.addProblem(fmt.Sprintf("spec.policyTypes[%d]", i), "use Ingress or Egress", "%q is not a policy type: both directions are isolated", typ)
			ingress, egress = true, true
		}
	}
	return ingress, egress
}

// translateRule converts one rule. An invalid rule becomes the zero Rule, which allows nothing, so that later rules
// keep their indexes.
func (t *translator) translateRule(field string, d policy.Direction, from []networkingv1.NetworkPolicyPeer, ports []networkingv1.NetworkPolicyPort) policy.Rule {
	before := len(t.problems)
	r := policy.Rule{AllPeers: len(from) == 0, AllPorts: len(ports) == 0}
	peers := [...]string{policy.Ingress: "from", policy.Egress: "to"}[d]
	for i, p := range from {
		r.Peers = append(r.Peers, t.translatePeer(fmt.Sprintf("%s.%s[%d]", field, peers, i), d, p))
	}
	for i, p := range ports {
		r.Ports = append(r.Ports, t.translatePort(fmt.Sprintf("%s.ports[%d]", field, i), p))
	}
	if len(t.problems) == before && d == policy.Egress {
		t.checkReservedPeerPorts(field, r)
	}
	if len(t.problems) > before {
		return policy.Rule{}
	}
	return r
}

func (t *translator) translatePeer(field string, d policy.Direction, p networkingv1.NetworkPolicyPeer) policy.Peer {
	switch {
	case p.IPBlock != nil && (p.PodSelector != nil || p.NamespaceSelector != nil):
		t.addProblem(field, "split it into two entries", "one entry has both an ipBlock and a selector")
		return policy.Peer{}
	case p.IPBlock != nil:
		return policy.Peer{Block: t.translateIPBlock(field+".ipBlock", *p.IPBlock)}
	case p.PodSelector == nil && p.NamespaceSelector == nil:
		t.addProblem(field, "give it a podSelector, a namespaceSelector or an ipBlock", "the entry is empty")
		return policy.Peer{}
	}
	if r, found := findReservedKey(p.PodSelector); found {
		return t.translateReservedPeer(field, d, p, r)
	}
	// Without a podSelector, the peer matches all pods of the selected namespaces. Without a namespaceSelector, it
	// matches pods in the policy's own namespace.
	peer := policy.Peer{OwnNamespace: p.NamespaceSelector == nil, Pods: labels.Everything()}
	if p.PodSelector != nil {
		peer.Pods, _ = t.parseSelector(field+".podSelector", p.PodSelector)
	}
	if p.NamespaceSelector != nil {
		peer.Namespaces, _ = t.parseSelector(field+".namespaceSelector", p.NamespaceSelector)
	}
	return peer
}

func (t *translator) parseSelector(field string, s *metav1.LabelSelector) (labels.Selector, bool) {
	if t.rejectReservedKey(field, s) {
		return nil, false
	}
	sel, err := t.selectors.parse(s)
	if err != nil {
		t.addProblem(field+invalidSelectorPath(s), "correct the selector", "%v", err)
		return nil, false
	}
	return sel, true
}

// invalidSelectorPath returns the field path suffix of the first invalid label or expression in s, or "".
func invalidSelectorPath(s *metav1.LabelSelector) string {
	for _, key := range slices.Sorted(maps.Keys(s.MatchLabels)) {
		if _, err := metav1.LabelSelectorAsSelector(&metav1.LabelSelector{MatchLabels: map[string]string{key: s.MatchLabels[key]}}); err != nil {
			return ".matchLabels." + key
		}
	}
	for i, e := range s.MatchExpressions {
		if _, err := metav1.LabelSelectorAsSelector(&metav1.LabelSelector{MatchExpressions: []metav1.LabelSelectorRequirement{e}}); err != nil {
			return fmt.Sprintf(".matchExpressions[%d]", i)
		}
	}
	return ""
}

func (t *translator) translateIPBlock(field string, b networkingv1.IPBlock) *policy.IPBlock {
	out := &policy.IPBlock{CIDR: t.parseCIDR(field+".cidr", b.CIDR)}
	for i, e := range b.Except {
		field := fmt.Sprintf("%s.except[%d]", field, i)
		except := t.parseCIDR(field, e)
		if except.IsValid() && out.CIDR.IsValid() && !(out.CIDR.Bits() <= except.Bits() && out.CIDR.Contains(except.Addr())) {
			t.addProblem(field, "use a subnet of "+b.CIDR, "%s is not within %s", e, b.CIDR)
		}
		out.Except = append(out.Except, except)
	}
	return out
}

func (t *translator) parseCIDR(field, s string) netip.Prefix {
	p, err := netip.ParsePrefix(s)
	if err != nil || p.Addr().Is4In6() {
		t.addProblem(field, "write an address range like 10.0.0.0/8 or fd00::/8", "%q is not an address range", s)
		return netip.Prefix{}
	}
	return p.Masked()
}

func (t *translator) translatePort(field string, p networkingv1.NetworkPolicyPort) policy.Port {
	out := policy.Port{Protocol: identity.TCP}
	if p.Protocol != nil {
		out.Protocol = t.parseProtocol(field+".protocol", *p.Protocol)
	}
	switch {
	case p.Port == nil && p.EndPort != nil:
		t.addProblem(field+".endPort", "set port to where the range begins", "there is an endPort and no port")
	case p.Port == nil:
		out.First, out.Last = 0, 65535
	case p.Port.Type == intstr.String && p.EndPort != nil:
		t.addProblem(field+".endPort", "give port as a number, or leave endPort out", "a range cannot begin with the name %q", p.Port.StrVal)
	case p.Port.Type == intstr.String && p.Port.StrVal == "":
		t.addProblem(field+".port", "give a port's name or number", "the name is empty")
	case p.Port.Type == intstr.String && len(validation.IsValidPortName(p.Port.StrVal)) > 0:
		t.addProblem(field+".port", "give a number, or a name", "%q is not a valid port name: %s", p.Port.StrVal, validation.IsValidPortName(p.Port.StrVal)[0])
	case p.Port.Type == intstr.String:
		out.Name = p.Port.StrVal
	default:
		out.First, out.Last = t.parsePortRange(field, p.Port.IntVal, p.EndPort)
	}
	return out
}

func (t *translator) parseProtocol(field string, p corev1.Protocol) identity.Protocol {
	switch p {
	case corev1.ProtocolTCP:
		return identity.TCP
	case corev1.ProtocolUDP:
		return identity.UDP
	case corev1.ProtocolSCTP:
		return identity.SCTP
	}
	t.addProblem(field, "use TCP, UDP or SCTP", "%q is not a protocol that a policy can name", p)
	return 0
}

func (t *translator) parsePortRange(field string, first int32, end *int32) (uint16, uint16) {
	last := first
	if end != nil {
		last = *end
	}
	switch {
	case first < 1 || first > 65535:
		t.addProblem(field+".port", "use 1 to 65535", "%d is not a port", first)
	case last > 65535:
		t.addProblem(field+".endPort", "use at most 65535", "%d is not a port", last)
	case last < first:
		t.addProblem(field+".endPort", fmt.Sprintf("use at least %d", first), "%d is below port %d", last, first)
	default:
		return uint16(first), uint16(last)
	}
	return 0, 0
}
