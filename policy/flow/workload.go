package flow

import "strings"

// Labels that the built-in workload controllers set on their pods.
const (
	labelReplicaSet  = "pod-template-hash"
	labelStatefulSet = "statefulset.kubernetes.io/pod-name"
	labelJob         = "batch.kubernetes.io/job-name"
	labelDaemonSet   = "controller-revision-hash" // set on both DaemonSet and StatefulSet pods
)

// Workload infers a pod's workload, as kind/name, from its name and labels. It returns the Deployment rather than its
// ReplicaSet, and "" if no built-in controller created the pod.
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
