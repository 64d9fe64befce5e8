package kube

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	policyv1alpha2 "sigs.k8s.io/network-policy-api/apis/v1alpha2"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// clusterRule is a ClusterNetworkPolicy rule of either direction. It uses the egress peer type, which has all the
// fields of an ingress peer.
type clusterRule struct {
	name      string
	action    policyv1alpha2.ClusterNetworkPolicyRuleAction
	peers     []policyv1alpha2.ClusterNetworkPolicyEgressPeer
	protocols []policyv1alpha2.ClusterNetworkPolicyProtocol
}

// TranslateCluster converts a ClusterNetworkPolicy to the policy model. Invalid rules fail closed, as the API
// specifies: "For Accept rules, fail closed means: treat the rule as matching no traffic. For Deny and Pass rules, fail
// closed means: treat the rule as a 'Deny all' rule."
//
// An invalid subject selects all pods, and an invalid tier means Admin. In both cases the policy's Accept rules match
// nothing and its Pass rules deny.
func TranslateCluster(cnp *policyv1alpha2.ClusterNetworkPolicy) (policy.Policy, []Problem) {
	t := translator{policyName: policy.Name{Name: cnp.Name}}
	p := policy.Policy{Name: cnp.Name, Tier: t.parseTier(cnp.Spec.Tier), Priority: cnp.Spec.Priority}
	p.Namespaces, p.Subject = t.clusterSubject(cnp.Spec.Subject)
	scopeInvalid := len(t.problems) > 0
	var ingress, egress []clusterRule
	for _, r := range cnp.Spec.Ingress {
		rule := clusterRule{name: r.Name, action: r.Action, protocols: r.Protocols}
		for _, from := range r.From {
			rule.peers = append(rule.peers, policyv1alpha2.ClusterNetworkPolicyEgressPeer{Namespaces: from.Namespaces, Pods: from.Pods})
		}
		ingress = append(ingress, rule)
	}
	for _, r := range cnp.Spec.Egress {
		egress = append(egress, clusterRule{name: r.Name, action: r.Action, peers: r.To, protocols: r.Protocols})
	}
	p.Ingress = t.translateClusterRules("spec.ingress", "from", ingress)
	p.Egress = t.translateClusterRules("spec.egress", "to", egress)
	if scopeInvalid {
		makeDenyOnly(p.Ingress)
		makeDenyOnly(p.Egress)
	}
	p.Mode, p.Window = t.parseMode(cnp.Annotations), t.parseEnforcementWindow(cnp.Annotations)
	p.OnTrial = cnp.Annotations[policy.TrialKey] != ""
	return p, t.problems
}

// makeDenyOnly makes Accept rules match nothing and turns Pass rules into Deny rules.
func makeDenyOnly(rules *policy.Rules) {
	if rules == nil {
		return
	}
	for i, r := range *rules {
		switch r.Action {
		case policy.Accept:
			(*rules)[i] = policy.Rule{Name: r.Name}
		case policy.Pass:
			(*rules)[i].Action = policy.Deny
		}
	}
}

func (t *translator) parseTier(tier policyv1alpha2.Tier) policy.Tier {
	switch tier {
	case policyv1alpha2.AdminTier:
		return policy.Admin
	case policyv1alpha2.BaselineTier:
		return policy.Baseline
	}
	t.addProblem("spec.tier", "use Admin or Baseline", "%q is not a tier: what the policy denies is denied before all others", tier)
	return policy.Admin
}

// clusterSubject converts spec.subject to a namespace and a pod selector. An invalid subject selects all pods.
func (t *translator) clusterSubject(s policyv1alpha2.ClusterNetworkPolicySubject) (namespaces, pods labels.Selector) {
	before := len(t.problems)
	switch {
	case s.Namespaces != nil && s.Pods != nil:
		t.addProblem("spec.subject", "choose one", "namespaces and pods are both set")
	case s.Namespaces != nil:
		namespaces, _ = t.parseSelector("spec.subject.namespaces", s.Namespaces)
		pods = labels.Everything()
	case s.Pods != nil:
		namespaces, _ = t.parseSelector("spec.subject.pods.namespaceSelector", &s.Pods.NamespaceSelector)
		pods, _ = t.parseSelector("spec.subject.pods.podSelector", &s.Pods.PodSelector)
	default:
		t.addProblem("spec.subject", "set namespaces or pods", "the subject is empty, or uses an unsupported field")
	}
	if len(t.problems) > before {
		return labels.Everything(), labels.Everything()
	}
	return namespaces, pods
}

// translateClusterRules converts the rules of one direction. It returns nil for an empty list, because a
// ClusterNetworkPolicy without rules for a direction does not affect that direction.
func (t *translator) translateClusterRules(field, peers string, from []clusterRule) *policy.Rules {
	if len(from) == 0 {
		return nil
	}
	rules := make(policy.Rules, len(from))
	for i, r := range from {
		rules[i] = t.translateClusterRule(fmt.Sprintf("%s[%d]", field, i), peers, r)
	}
	return &rules
}

// translateClusterRule converts one rule. An invalid rule is replaced by its fail-closed form, so that later rules keep
// their indexes.
func (t *translator) translateClusterRule(field, peers string, r clusterRule) policy.Rule {
	before := len(t.problems)
	rule := policy.Rule{Name: r.name, Action: t.parseAction(field+".action", r.action), AllPorts: len(r.protocols) == 0}
	if len(r.peers) == 0 {
		t.addProblem(field+"."+peers, "add at least one peer", "the list is empty")
	}
	for i, p := range r.peers {
		rule.Peers = append(rule.Peers, t.translateClusterPeer(fmt.Sprintf("%s.%s[%d]", field, peers, i), p)...)
	}
	for i, p := range r.protocols {
		field := fmt.Sprintf("%s.protocols[%d]", field, i)
		if p.DestinationNamedPort != "" && slices.ContainsFunc(rule.Peers, isOtherThanPods) {
			t.addProblem(field+".destinationNamedPort", "split it into two rules", "networks, nodes and domain names have no named ports")
		}
		rule.Ports = append(rule.Ports, t.translateClusterProtocol(field, p)...)
	}
	if len(t.problems) == before && rule.Action != policy.Accept && rule.HasDomainPeer() {
		t.addProblem(field+".action", "use Accept, and deny the rest in a later rule", "domain names are only for rules that accept")
	}
	switch {
	case len(t.problems) == before:
		return rule
	case rule.Action == policy.Accept:
		return policy.Rule{Name: r.name}
	}
	return policy.Rule{Name: r.name, Action: policy.Deny, AllPeers: true, AllPorts: true}
}

func isOtherThanPods(p policy.Peer) bool { return !p.SelectsPods() }

func (t *translator) parseAction(field string, a policyv1alpha2.ClusterNetworkPolicyRuleAction) policy.Action {
	switch a {
	case policyv1alpha2.ClusterNetworkPolicyRuleActionAccept:
		return policy.Accept
	case policyv1alpha2.ClusterNetworkPolicyRuleActionDeny:
		return policy.Deny
	case policyv1alpha2.ClusterNetworkPolicyRuleActionPass:
		return policy.Pass
	}
	t.addProblem(field, "use Accept, Deny or Pass", "%q is not an action", a)
	return policy.Deny
}

// translateClusterPeer converts one peer, which must set exactly one field. The API specifies: "If an implementation
// sees no fields are set then it can infer that the deployed CRD is of an incompatible version with an unknown field."
func (t *translator) translateClusterPeer(field string, p policyv1alpha2.ClusterNetworkPolicyEgressPeer) []policy.Peer {
	set := 0
	for _, is := range []bool{p.Namespaces != nil, p.Pods != nil, p.Nodes != nil, len(p.Networks) > 0, len(p.DomainNames) > 0} {
		if is {
			set++
		}
	}
	switch {
	case set == 0:
		t.addProblem(field, "set one field", "the entry is empty, or uses an unsupported field")
	case set > 1:
		t.addProblem(field, "split it into several entries", "one entry sets several fields")
	case p.Namespaces != nil:
		peer := t.translateClusterPeerNamespaces(field+".namespaces", p.Namespaces)
		peer.Pods = labels.Everything()
		return []policy.Peer{peer}
	case p.Pods != nil:
		peer := t.translateClusterPeerNamespaces(field+".pods.namespaceSelector", &p.Pods.NamespaceSelector)
		peer.Pods = t.peerSelector(field+".pods.podSelector", &p.Pods.PodSelector)
		return []policy.Peer{peer}
	case p.Nodes != nil:
		return []policy.Peer{{Nodes: t.peerSelector(field+".nodes", p.Nodes)}}
	case len(p.DomainNames) > 0:
		return []policy.Peer{{Domains: t.parseDomains(field+".domainNames", p.DomainNames)}}
	}
	var peers []policy.Peer
	for i, cidr := range p.Networks {
		peers = append(peers, policy.Peer{Block: &policy.IPBlock{CIDR: t.parseCIDR(fmt.Sprintf("%s.networks[%d]", field, i), string(cidr))}})
	}
	return peers
}

// maxDomainLength limits a domain name's length, because it becomes part of the name of an nftables set.
const maxDomainLength = 240

// domainNamePattern is the API's validation pattern for domain names, with one correction: the API's character range
// A-z includes punctuation by mistake, which this pattern rejects.
var domainNamePattern = regexp.MustCompile(`^([a-z0-9_]([-a-z0-9_]*[a-z0-9])?\.)+[a-z0-9_]([-a-z0-9_]*[a-z0-9])?$`)

func (t *translator) parseDomains(field string, names []policyv1alpha2.DomainName) []policy.Domain {
	out := make([]policy.Domain, len(names))
	for i, name := range names {
		out[i] = policy.NormalizeDomain(string(name))
		below := strings.TrimPrefix(string(out[i]), "*.")
		if len(below) > maxDomainLength || !domainNamePattern.MatchString(below) {
			t.addProblem(fmt.Sprintf("%s[%d]", field, i), "use a name such as example.com or *.example.com", "%q is not a domain name", name)
		}
	}
	return out
}

func (t *translator) peerSelector(field string, s *metav1.LabelSelector) labels.Selector {
	sel, _ := t.parseSelector(field, s)
	return sel
}

// translateClusterProtocol converts one entry of a rule's protocols. A named port matches that name in TCP, UDP and
// SCTP.
func (t *translator) translateClusterProtocol(field string, p policyv1alpha2.ClusterNetworkPolicyProtocol) []policy.Port {
	var out []policy.Port
	add := func(field string, protocol identity.Protocol, port *policyv1alpha2.Port) {
		first, last := t.clusterPortRange(field, port)
		out = append(out, policy.Port{Protocol: protocol, First: first, Last: last})
	}
	if p.TCP != nil {
		add(field+".tcp", identity.TCP, p.TCP.DestinationPort)
	}
	if p.UDP != nil {
		add(field+".udp", identity.UDP, p.UDP.DestinationPort)
	}
	if p.SCTP != nil {
		add(field+".sctp", identity.SCTP, p.SCTP.DestinationPort)
	}
	fields := len(out)
	if name := p.DestinationNamedPort; name != "" {
		fields++
		for _, protocol := range []identity.Protocol{identity.TCP, identity.UDP, identity.SCTP} {
			out = append(out, policy.Port{Protocol: protocol, Name: name})
		}
	}
	if fields != 1 {
		t.addProblem(field, "set one of tcp, udp, sctp and destinationNamedPort", "%d known fields are set", fields)
	}
	return out
}

// clusterPortRange converts a destinationPort. The API requires either a number or a range. A destinationPort with
// neither must have set a field that Kith does not know, and is invalid.
func (t *translator) clusterPortRange(field string, p *policyv1alpha2.Port) (first, last uint16) {
	field += ".destinationPort"
	switch {
	case p == nil:
		t.addProblem(field, "set it", "there is no destinationPort")
	case (p.Number == 0) == (p.Range == nil):
		t.addProblem(field, "set number or range", "one of number and range must be set")
	case p.Range == nil && (p.Number < 1 || p.Number > 65535):
		t.addProblem(field+".number", "use 1 to 65535", "%d is not a port", p.Number)
	case p.Range == nil:
		return uint16(p.Number), uint16(p.Number)
	case p.Range.Start < 1 || p.Range.End > 65535 || p.Range.Start >= p.Range.End:
		t.addProblem(field+".range", "use 1 to 65535, and an end above the start", "%d to %d is not a range of ports", p.Range.Start, p.Range.End)
	default:
		return uint16(p.Range.Start), uint16(p.Range.End)
	}
	return 0, 0
}
