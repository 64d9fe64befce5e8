package whycmd

import (
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// coreTypeMeta returns the TypeMeta for a kind of the core API group. The items of a typed list lack their TypeMeta, so
// callers must restore it before encoding them.
func coreTypeMeta(kind string) metav1.TypeMeta { return metav1.TypeMeta{APIVersion: "v1", Kind: kind} }

// trimNode drops the large fields that a trace does not use.
func trimNode(n *corev1.Node) corev1.Node {
	out := corev1.Node{
		TypeMeta: coreTypeMeta("Node"), ObjectMeta: n.ObjectMeta, Spec: n.Spec,
		Status: corev1.NodeStatus{Addresses: n.Status.Addresses},
	}
	out.ManagedFields = nil
	if unhealthyConditions(n) != "" {
		out.Status.Conditions = n.Status.Conditions
	}
	return out
}

// trimPod drops the large fields that a trace does not use.
func trimPod(p *corev1.Pod) corev1.Pod {
	out := corev1.Pod{
		TypeMeta: coreTypeMeta("Pod"), ObjectMeta: p.ObjectMeta, Status: p.Status,
		Spec: corev1.PodSpec{
			NodeName: p.Spec.NodeName, HostNetwork: p.Spec.HostNetwork,
			InitContainers: trimContainers(p.Spec.InitContainers), Containers: trimContainers(p.Spec.Containers),
		},
	}
	out.ManagedFields = nil
	if containerFailure(p) == "" {
		out.Status.InitContainerStatuses, out.Status.ContainerStatuses = nil, nil
	}
	return out
}

func trimContainers(all []corev1.Container) (trimmed []corev1.Container) {
	for _, c := range all {
		trimmed = append(trimmed, corev1.Container{Name: c.Name, Ports: c.Ports, RestartPolicy: c.RestartPolicy})
	}
	return trimmed
}
