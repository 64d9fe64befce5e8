package cluster

import (
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// TrimNode returns a Node with only the fields that the analyses read.
func TrimNode(n *corev1.Node) corev1.Node {
	out := corev1.Node{
		TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "Node"}, ObjectMeta: n.ObjectMeta, Spec: n.Spec,
		Status: corev1.NodeStatus{Addresses: n.Status.Addresses},
	}
	out.ManagedFields = nil
	for _, c := range n.Status.Conditions {
		if IsAbnormal(c) {
			out.Status.Conditions = append(out.Status.Conditions, c)
		}
	}
	return out
}

// IsAbnormal reports whether c is Ready and not true, or any other condition, such as MemoryPressure, and true.
func IsAbnormal(c corev1.NodeCondition) bool {
	return (c.Status == corev1.ConditionTrue) != (c.Type == corev1.NodeReady)
}

// TrimPod returns a pod with only the fields that the analyses read: what policies select, what lint takes for a
// declared connection, and what kith why gives as the reason for a failure. Parsing the other fields would be most of
// a command's work.
func TrimPod(p *corev1.Pod) corev1.Pod {
	out := corev1.Pod{
		TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "Pod"}, ObjectMeta: p.ObjectMeta,
		Spec: corev1.PodSpec{
			NodeName: p.Spec.NodeName, HostNetwork: p.Spec.HostNetwork, DNSPolicy: p.Spec.DNSPolicy, DNSConfig: p.Spec.DNSConfig,
			ServiceAccountName: p.Spec.ServiceAccountName, AutomountServiceAccountToken: p.Spec.AutomountServiceAccountToken,
			InitContainers: trimContainers(p.Spec.InitContainers), Containers: trimContainers(p.Spec.Containers),
		},
		Status: corev1.PodStatus{
			Phase: p.Status.Phase, Reason: p.Status.Reason,
			PodIP: p.Status.PodIP, PodIPs: p.Status.PodIPs, HostIP: p.Status.HostIP, HostIPs: p.Status.HostIPs,
			InitContainerStatuses: stoppedContainers(p.Status.InitContainerStatuses), ContainerStatuses: stoppedContainers(p.Status.ContainerStatuses),
		},
	}
	out.ManagedFields = nil
	for _, v := range p.Spec.Volumes {
		if v.ConfigMap != nil || v.Projected != nil {
			out.Spec.Volumes = append(out.Spec.Volumes, v)
		}
	}
	for _, c := range p.Status.Conditions {
		isUnscheduled := c.Type == corev1.PodScheduled && c.Status == corev1.ConditionFalse
		if c.Type == corev1.PodReady || isUnscheduled {
			out.Status.Conditions = append(out.Status.Conditions, corev1.PodCondition{Type: c.Type, Status: c.Status, Reason: c.Reason, Message: c.Message})
		}
	}
	return out
}

func trimContainers(all []corev1.Container) (trimmed []corev1.Container) {
	for _, c := range all {
		trimmed = append(trimmed, corev1.Container{
			Name: c.Name, Ports: c.Ports, RestartPolicy: c.RestartPolicy, Command: c.Command, Args: c.Args, Env: c.Env, EnvFrom: c.EnvFrom,
		})
	}
	return trimmed
}

func stoppedContainers(all []corev1.ContainerStatus) (stopped []corev1.ContainerStatus) {
	for _, c := range all {
		if c.State.Running == nil {
			stopped = append(stopped, corev1.ContainerStatus{Name: c.Name, State: c.State})
		}
	}
	return stopped
}
