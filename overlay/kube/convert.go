package kube

import (
	"net/netip"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

// stripNode is the informer's transform. It keeps only the Node fields that the mesh and policies need, plus the
// startup taint and the NetworkUnavailable condition of the local Node. Other objects, such as tombstones, are returned
// unchanged.
func (n *Nodes) stripNode(object any) (any, error) {
	node, ok := object.(*corev1.Node)
	if !ok {
		return object, nil
	}
	out := &corev1.Node{
		ObjectMeta: metav1.ObjectMeta{
			Name:              node.Name,
			UID:               node.UID,
			ResourceVersion:   node.ResourceVersion,
			CreationTimestamp: node.CreationTimestamp,
			Annotations:       kithAnnotations(node.Annotations),
			Labels:            node.Labels,
		},
		Spec:   corev1.NodeSpec{PodCIDR: node.Spec.PodCIDR, PodCIDRs: node.Spec.PodCIDRs, Unschedulable: node.Spec.Unschedulable},
		Status: corev1.NodeStatus{Addresses: ipAddresses(node.Status.Addresses)},
	}
	out.Status.NodeInfo.BootID = node.Status.NodeInfo.BootID
	if node.Name == n.self {
		out.Status.NodeInfo.ContainerRuntimeVersion = node.Status.NodeInfo.ContainerRuntimeVersion
		out.Spec.Taints, out.Status.Conditions = filterSlice(node.Spec.Taints, isNotReadyTaint), filterSlice(node.Status.Conditions, isNetworkCondition)
	}
	return out, nil
}

func filterSlice[T any](all []T, wanted func(T) bool) (out []T) {
	for _, one := range all {
		if wanted(one) {
			out = append(out, one)
		}
	}
	return out
}

func kithAnnotations(all map[string]string) map[string]string {
	out := make(map[string]string, 4)
	for _, name := range []string{
		claim.SigningKeyAnnotation, claim.Annotation, overlay.AddressesAnnotation, policyDigestAnnotation, keyReplacedAnnotation,
		overlay.NodeTrafficAnnotation, overlay.EndpointAnnotation, overlay.HubAnnotation, overlay.NATEndpointsAnnotation, overlay.EgressAddressesAnnotation,
		overlay.EgressFailuresAnnotation, overlay.SecondaryAddressesAnnotation, overlay.LostAddressesAnnotation,
	} {
		if value, ok := all[name]; ok {
			out[name] = value
		}
	}
	return out
}

// ipAddresses returns the InternalIP and ExternalIP entries, omitting host and DNS names.
func ipAddresses(all []corev1.NodeAddress) []corev1.NodeAddress {
	var out []corev1.NodeAddress
	for _, address := range all {
		if address.Type == corev1.NodeInternalIP || address.Type == corev1.NodeExternalIP {
			out = append(out, address)
		}
	}
	return out
}

// ToMeshNode converts a Kubernetes Node to an overlay.Node that overlay.Grant has not yet validated. Malformed
// addresses are omitted.
func ToMeshNode(node *corev1.Node) overlay.Node {
	out := overlay.Node{
		Name:       node.Name,
		UID:        string(node.UID),
		Created:    node.CreationTimestamp.Time,
		Labels:     node.Labels,
		SigningKey: node.Annotations[claim.SigningKeyAnnotation],
		Claim:      node.Annotations[claim.Annotation],

		NodeTraffic:  node.Annotations[overlay.NodeTrafficAnnotation],
		Endpoint:     node.Annotations[overlay.EndpointAnnotation],
		Hub:          node.Annotations[overlay.HubAnnotation],
		NATEndpoints: node.Annotations[overlay.NATEndpointsAnnotation],

		EgressAddresses: node.Annotations[overlay.EgressAddressesAnnotation],
		EgressFailures:  node.Annotations[overlay.EgressFailuresAnnotation],

		SecondaryIPs:  overlay.ParseSecondaryAddresses(node.Annotations[overlay.SecondaryAddressesAnnotation]),
		Unschedulable: node.Spec.Unschedulable,
		BootID:        node.Status.NodeInfo.BootID,
	}
	// Treat a malformed annotation as absent.
	out.InterfaceIPs, _ = overlay.ParseAddresses(node.Annotations[overlay.AddressesAnnotation])
	for _, cidr := range podCIDRs(node.Spec) {
		if prefix, err := netip.ParsePrefix(cidr); err == nil {
			out.RequestedPodCIDRs = append(out.RequestedPodCIDRs, prefix.Masked())
		}
	}
	for _, address := range node.Status.Addresses {
		addr, err := netip.ParseAddr(address.Address)
		switch {
		case err != nil:
		case address.Type == corev1.NodeInternalIP:
			out.InternalIPs = append(out.InternalIPs, addr.Unmap())
		case address.Type == corev1.NodeExternalIP:
			out.ExternalIPs = append(out.ExternalIPs, addr.Unmap())
		}
	}
	// The annotation is stale while the node's agent is down, so an entry counts only while the Node still has the IP.
	lost, _ := overlay.ParseAddresses(node.Annotations[overlay.LostAddressesAnnotation])
	out.LostIPs = out.FilterKnownIPs(lost)
	return out
}

// podCIDRs returns spec.PodCIDRs, falling back to the singular PodCIDR, the only field that old controllers set.
func podCIDRs(spec corev1.NodeSpec) []string {
	if len(spec.PodCIDRs) == 0 && spec.PodCIDR != "" {
		return []string{spec.PodCIDR}
	}
	return spec.PodCIDRs
}

// toMeshNode converts an object from the informer cache to an overlay.Node that has only the labels selected by
// UseLabels.
func (n *Nodes) toMeshNode(object any) overlay.Node {
	node, ok := object.(*corev1.Node)
	if !ok {
		return overlay.Node{}
	}
	out := ToMeshNode(node)
	out.Labels = n.labels.apply(out.Labels)
	return out
}
