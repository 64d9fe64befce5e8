package suggest

import "github.com/kithnet/kith/identity"

// TargetOf returns the target that selects the workload of a pod.
func TargetOf(namespace, pod string, labels map[string]string) Target {
	return Target{Namespace: namespace, Workload: workloadName(identity.Pod{Namespace: namespace, Name: pod, Labels: labels})}
}
