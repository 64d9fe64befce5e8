package suggest

import (
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/why"
)

// ForConnection returns the NetworkPolicy that allows one end of a connection.
func ForConnection(s why.Suggestion) networkingv1.NetworkPolicy {
	peer, name := networkingv1.NetworkPolicyPeer{}, s.Peer.Name
	if s.Block.IsValid() {
		peer.IPBlock = &networkingv1.IPBlock{CIDR: s.Block.String()}
		name = strings.Trim(strings.ReplaceAll(s.Block.Addr().String(), ":", "-"), "-")
	} else {
		peer.PodSelector = &metav1.LabelSelector{MatchLabels: s.PeerLabels}
		if s.Peer.Namespace != s.Pod.Namespace {
			peer.NamespaceSelector = &metav1.LabelSelector{MatchLabels: map[string]string{corev1.LabelMetadataName: s.Peer.Namespace}}
		}
	}
	var ports []networkingv1.NetworkPolicyPort
	if s.Port > 0 {
		protocol, port := corev1.Protocol(s.Protocol.String()), intstr.FromInt32(int32(s.Port))
		ports = []networkingv1.NetworkPolicyPort{{Protocol: &protocol, Port: &port}}
	}
	p := networkingv1.NetworkPolicy{
		TypeMeta:   metav1.TypeMeta{APIVersion: "networking.k8s.io/v1", Kind: "NetworkPolicy"},
		ObjectMeta: metav1.ObjectMeta{Namespace: s.Pod.Namespace},
		Spec:       networkingv1.NetworkPolicySpec{PodSelector: metav1.LabelSelector{MatchLabels: s.Labels}},
	}
	if s.Direction == policy.Egress {
		p.Name = s.Pod.Name + "-to-" + name
		p.Spec.PolicyTypes = []networkingv1.PolicyType{networkingv1.PolicyTypeEgress}
		p.Spec.Egress = []networkingv1.NetworkPolicyEgressRule{{To: []networkingv1.NetworkPolicyPeer{peer}, Ports: ports}}
		return p
	}
	p.Name = s.Pod.Name + "-from-" + name
	p.Spec.PolicyTypes = []networkingv1.PolicyType{networkingv1.PolicyTypeIngress}
	p.Spec.Ingress = []networkingv1.NetworkPolicyIngressRule{{From: []networkingv1.NetworkPolicyPeer{peer}, Ports: ports}}
	return p
}
