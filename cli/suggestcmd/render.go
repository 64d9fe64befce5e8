package suggestcmd

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/selection"
	"k8s.io/apimachinery/pkg/util/intstr"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/kinds"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/internal/reservedkeys"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/suggest"
)

// renderPolicies renders policies as JSON or YAML for kubectl apply. The omitted kinds become a YAML comment, or a
// field of the JSON List, from which kubectl reads only the items.
func (in Input) renderPolicies(all []suggest.Policy, format output.Format) ([]byte, error) {
	objects := []any{}
	for _, p := range all {
		objects = append(objects, in.suggestedObject(p))
	}
	if format == "json" {
		list := struct {
			metav1.TypeMeta
			Items        []any    `json:"items"`
			OmittedKinds []string `json:"omittedKinds,omitempty"`
		}{metav1.TypeMeta{Kind: "List", APIVersion: "v1"}, objects, in.OmittedKinds}
		text, err := json.MarshalIndent(list, "", "  ")
		return append(text, '\n'), err
	}
	text, err := new(Renderer).yamlDocuments(objects, all)
	return append([]byte(kinds.OmittedLine("# ", in.OmittedKinds)), text...), err
}

func (in Input) suggestedObject(p suggest.Policy) any {
	var mode map[string]string
	if p.ByNamespace {
		mode = map[string]string{suggest.ModeLabel: suggest.ModeNamespace}
	}
	if p.Tier == policy.NetworkPolicy {
		o := toNetworkPolicy(p.Policy)
		o.Labels = mode
		return o
	}
	rules := slices.Clone(*p.Ingress)
	for i := range rules {
		rules[i].Name, _, _ = strings.Cut(rules[i].Name, ":") // the rest is only a comment
	}
	p.Ingress = &rules
	o := toClusterNetworkPolicy(p.Policy)
	o["metadata"] = jsonObject{"name": p.Name, "labels": mode}
	if version := in.snapshot.ClusterPolicyVersion; version != "" {
		o["apiVersion"] = cluster.ClusterNetworkPolicies(version).GroupVersion().String()
	}
	return o
}

func apiObject(p policy.Policy) any {
	if p.Tier == policy.NetworkPolicy {
		return toNetworkPolicy(p)
	}
	return toClusterNetworkPolicy(p)
}

// Renderer renders policies as YAML. The zero value is ready to use.
type Renderer struct {
	// scalars caches the encoding of each string, which takes a YAML encoder and a parser of its own.
	scalars map[string]yaml.Node
}

// Manifests renders policies as YAML documents, each preceded by comment.
func (r *Renderer) Manifests(all []policy.Policy, comment string) ([]byte, error) {
	var objects []any
	for _, p := range all {
		objects = append(objects, apiObject(p))
	}
	return r.yamlDocuments(objects, slices.Repeat([]suggest.Policy{{Description: comment}}, len(all)))
}

// yamlDocuments renders API objects as YAML documents. The YAML comments for objects[i] are generated from all[i].
func (r *Renderer) yamlDocuments(objects []any, all []suggest.Policy) ([]byte, error) {
	if r.scalars == nil {
		r.scalars = map[string]yaml.Node{}
	}
	var out bytes.Buffer
	for i, o := range objects {
		n, err := r.commentedYAML(o, all[i])
		if err != nil {
			return nil, err
		}
		if i > 0 {
			out.WriteString("---\n")
		}
		// An encoder keeps the events of all its documents in memory.
		encoder := yaml.NewEncoder(&out)
		encoder.SetIndent(2)
		encoder.CompactSeqIndent()
		if err := encoder.Encode(n); err != nil {
			return nil, fmt.Errorf("write policy: %w", err)
		}
	}
	return out.Bytes(), nil
}

// commentedYAML returns the API object o as a YAML node, with its fields in the conventional order and with comments
// from p.
func (r *Renderer) commentedYAML(o any, p suggest.Policy) (*yaml.Node, error) {
	text, err := json.Marshal(o)
	if err != nil {
		return nil, fmt.Errorf("write policy: %w", err)
	}
	root := manifest.ParseJSON(text)
	r.normalizeStyle(root)
	root.HeadComment = p.Description
	for _, direction := range []policy.Direction{policy.Ingress, policy.Egress} {
		rules := p.RulesFor(direction)
		if rules == nil {
			continue
		}
		for i, item := range mappingValue(mappingValue(root, "spec"), direction.String()).Content {
			item.HeadComment = (*rules)[i].Name
		}
	}
	return root, nil
}

// normalizeStyle recursively converts n to block style, and sorts its keys in the conventional order of a manifest.
func (r *Renderer) normalizeStyle(n *yaml.Node) {
	n.Style = 0
	if n.Tag == "!!str" {
		encoded, isKnown := r.scalars[n.Value]
		if !isKnown {
			// Re-encoding quotes the strings that kubectl, which reads YAML 1.1, would parse as a boolean or a number.
			encoded = *n
			_ = encoded.Encode(n.Value)
			r.scalars[n.Value] = encoded
		}
		*n = encoded
	}
	if n.Kind == yaml.MappingNode {
		order := []string{
			"apiVersion", "kind", "metadata", "spec", "name", "namespace", "labels", "tier", "priority", "subject", "podSelector", "policyTypes", "action", "ingress", "egress", "from", "to", "ports", "protocols",
			"port", "endPort", "protocol", "key", "operator",
		}
		type entry struct{ key, value *yaml.Node }
		var entries []entry
		for i := 0; i+1 < len(n.Content); i += 2 {
			entries = append(entries, entry{n.Content[i], n.Content[i+1]})
		}
		slices.SortStableFunc(entries, func(a, b entry) int {
			return cmp.Compare(slices.Index(order, a.key.Value), slices.Index(order, b.key.Value))
		})
		n.Content = nil
		for _, e := range entries {
			n.Content = append(n.Content, e.key, e.value)
		}
	}
	for _, below := range n.Content {
		r.normalizeStyle(below)
	}
}

// mappingValue returns the value of key in the YAML mapping n, or an empty node if the key is absent.
func mappingValue(n *yaml.Node, key string) *yaml.Node {
	for i := 0; i+1 < len(n.Content); i += 2 {
		if n.Content[i].Value == key {
			return n.Content[i+1]
		}
	}
	return &yaml.Node{}
}

// toNetworkPolicy converts p to a NetworkPolicy object.
func toNetworkPolicy(p policy.Policy) networkingv1.NetworkPolicy {
	o := networkingv1.NetworkPolicy{
		TypeMeta:   metav1.TypeMeta{APIVersion: "networking.k8s.io/v1", Kind: "NetworkPolicy"},
		ObjectMeta: metav1.ObjectMeta{Namespace: p.Namespace, Name: p.Name},
		Spec:       networkingv1.NetworkPolicySpec{PodSelector: *toLabelSelector(p.Subject)},
	}
	if p.Ingress != nil {
		o.Spec.PolicyTypes = append(o.Spec.PolicyTypes, networkingv1.PolicyTypeIngress)
		for _, r := range *p.Ingress {
			o.Spec.Ingress = append(o.Spec.Ingress, networkingv1.NetworkPolicyIngressRule{From: toAPIPeers(r), Ports: toAPIPorts(r)})
		}
	}
	if p.Egress != nil {
		o.Spec.PolicyTypes = append(o.Spec.PolicyTypes, networkingv1.PolicyTypeEgress)
		for _, r := range *p.Egress {
			o.Spec.Egress = append(o.Spec.Egress, networkingv1.NetworkPolicyEgressRule{To: toAPIPeers(r), Ports: toAPIPorts(r)})
		}
	}
	return o
}

func toAPIPeers(r policy.Rule) (all []networkingv1.NetworkPolicyPeer) {
	for _, p := range r.Peers {
		var peer networkingv1.NetworkPolicyPeer
		switch {
		case len(p.Domains) > 0:
			all = append(all, toDomainPeers(p.Domains)...)
			continue
		case p.APIServer:
			peer.PodSelector = reservedkeys.APIServerSelector()
		case p.Block != nil:
			peer.IPBlock = &networkingv1.IPBlock{CIDR: p.Block.CIDR.String()}
			for _, e := range p.Block.Except {
				peer.IPBlock.Except = append(peer.IPBlock.Except, e.String())
			}
		case p.OwnNamespace:
			peer.PodSelector = toLabelSelector(p.Pods)
		default:
			peer.NamespaceSelector, peer.PodSelector = toLabelSelector(p.Namespaces), toLabelSelector(p.Pods)
			if p.Pods.Empty() {
				peer.PodSelector = nil // an absent podSelector also selects all pods
			}
		}
		all = append(all, peer)
	}
	return all
}

// toDomainPeers returns up to two peers: one for the exact names, and one for the names with a wildcard.
func toDomainPeers(domains []policy.Domain) (all []networkingv1.NetworkPolicyPeer) {
	var exact, parents []string
	for _, d := range domains {
		if parent, isWildcard := strings.CutPrefix(string(d), "*."); isWildcard {
			parents = append(parents, parent)
		} else {
			exact = append(exact, string(d))
		}
	}
	if len(exact) > 0 {
		all = append(all, networkingv1.NetworkPolicyPeer{PodSelector: reservedkeys.DomainSelector(exact...)})
	}
	if len(parents) > 0 {
		all = append(all, networkingv1.NetworkPolicyPeer{PodSelector: reservedkeys.SubdomainsSelector(parents...)})
	}
	return all
}

func toAPIPorts(r policy.Rule) (all []networkingv1.NetworkPolicyPort) {
	for _, p := range r.Ports {
		protocol, port := corev1.Protocol(p.Protocol.String()), intstr.FromInt32(int32(p.First))
		if p.Name != "" {
			port = intstr.FromString(p.Name)
		}
		one := networkingv1.NetworkPolicyPort{Protocol: &protocol, Port: &port}
		if p.Name == "" && p.First == 0 { // all ports of the protocol
			one.Port = nil
		} else if p.Last != p.First {
			last := int32(p.Last)
			one.EndPort = &last
		}
		all = append(all, one)
	}
	return all
}

// toLabelSelector converts s to the API's LabelSelector type.
func toLabelSelector(s labels.Selector) *metav1.LabelSelector {
	var out metav1.LabelSelector
	requirements, _ := s.Requirements()
	for _, r := range requirements {
		e := metav1.LabelSelectorRequirement{Key: r.Key(), Operator: metav1.LabelSelectorOpIn, Values: r.ValuesUnsorted()}
		switch r.Operator() {
		case selection.Exists:
			e.Operator = metav1.LabelSelectorOpExists
		case selection.DoesNotExist:
			e.Operator = metav1.LabelSelectorOpDoesNotExist
		case selection.NotIn, selection.NotEquals:
			e.Operator = metav1.LabelSelectorOpNotIn
		default:
			if value, taken := out.MatchLabels[e.Key]; len(e.Values) == 1 && (!taken || value == e.Values[0]) {
				metav1.AddLabelToSelector(&out, e.Key, e.Values[0])
				continue
			}
		}
		out.MatchExpressions = append(out.MatchExpressions, e)
	}
	return &out
}
