package flow

import "strings"

// The labels that Kubernetes' own controllers give the pods that they make.
const (
	labelReplicaSet  = "pod-template-hash"
	labelStatefulSet = "statefulset.kubernetes.io/pod-name"
	labelJob         = "batch.kubernetes.io/job-name"
	labelDaemonSet   = "controller-revision-hash" // StatefulSets' pods have it, too
)

// Workload returns whose a pod is, as kind/name: what people know, a Deployment and not its ReplicaSet. It is empty for a pod
// that Kubernetes' own controllers did not make.
func Workload(pod string, labels map[string]string) string {
	withoutEnd := func(s string) string { return s[:max(strings.LastIndexByte(s, '-'), 0)] }
	hash, replicated := labels[labelReplicaSet]
	_, revised := labels[labelDaemonSet]
	switch {
	case labels[labelStatefulSet] != "":
		return "StatefulSet/" + withoutEnd(labels[labelStatefulSet])
	case labels[labelJob] != "":
		return "Job/" + labels[labelJob]
	case replicated:
		if name, ok := strings.CutSuffix(withoutEnd(pod), "-"+hash); ok {
			return "Deployment/" + name
		}
	case revised:
		return "DaemonSet/" + withoutEnd(pod)
	}
	return ""
}
