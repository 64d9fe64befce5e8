package suggestcmd

import (
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/internal/reservedkeys"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/suggest"
	"github.com/kithnet/kith/policy/why"
)

// PolicyForConnection returns a NetworkPolicy that allows one connection in the direction that s specifies: egress from
// its source, or ingress to its destination.
func PolicyForConnection(s why.Suggestion) networkingv1.NetworkPolicy {
	name := s.Peer.Name
	peer := policy.Peer{
		Pods: labels.SelectorFromSet(s.PeerLabels), OwnNamespace: s.Peer.Namespace == s.Pod.Namespace,
		Namespaces: labels.SelectorFromSet(labels.Set{corev1.LabelMetadataName: s.Peer.Namespace}),
	}
	switch {
	case s.APIServer:
		name, peer = reservedkeys.APIServer, policy.Peer{APIServer: true}
		if s.Direction == policy.Egress {
			s.Port = policy.APIServicePort
		}
	case reservedkeys.CheckName(string(s.Domain)) == nil:
		name, peer = strings.NewReplacer(".", "-", "_", "-").Replace(string(s.Domain)), policy.Peer{Domains: []policy.Domain{s.Domain}}
	case s.Block.IsValid():
		name = strings.Trim(strings.ReplaceAll(s.Block.Addr().String(), ":", "-"), "-")
		peer = policy.Peer{Block: &policy.IPBlock{CIDR: s.Block}}
	}
	rule := policy.Rule{Peers: []policy.Peer{peer}, AllPorts: s.Port == 0}
	if s.Port > 0 {
		rule.Ports = []policy.Port{{Protocol: s.Protocol, First: s.Port, Last: s.Port}}
	}
	p := policy.Policy{Namespace: s.Pod.Namespace, Subject: labels.SelectorFromSet(s.Labels)}
	if s.Direction == policy.Egress {
		p.Name, p.Egress = s.Pod.Name+"-to-"+name, &policy.Rules{rule}
	} else {
		p.Name, p.Ingress = s.Pod.Name+"-from-"+name, &policy.Rules{rule}
	}
	return toNetworkPolicy(p)
}

// RenderNetworkPolicies renders NetworkPolicies as documents that each begin with a separator.
func RenderNetworkPolicies(policies []networkingv1.NetworkPolicy) (string, error) {
	var out strings.Builder
	for _, p := range policies {
		text, err := yamlDocuments([]any{p}, []suggest.Policy{{}})
		if err != nil {
			return "", err
		}
		out.WriteString("---\n" + string(text))
	}
	return out.String(), nil
}
