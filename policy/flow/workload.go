package flow

import "strings"

// Labels that the built-in workload controllers set on their pods.
const (
	labelPodTemplateHash        = "pod-template-hash"
	labelStatefulSetPodName     = "statefulset.kubernetes.io/pod-name"
	labelJobName                = "batch.kubernetes.io/job-name"
	labelControllerRevisionHash = "controller-revision-hash" // set on both DaemonSet and StatefulSet pods
)

// InferWorkload infers a pod's workload, as kind/name, from its name and labels. It returns the Deployment rather than its
// ReplicaSet, and "" if no built-in controller created the pod.
func InferWorkload(pod string, labels map[string]string) string {
	trimLastSegment := func(s string) string { return s[:max(strings.LastIndexByte(s, '-'), 0)] }
	hash, replicated := labels[labelPodTemplateHash]
	_, revised := labels[labelControllerRevisionHash]
	switch {
	case labels[labelStatefulSetPodName] != "":
		return "StatefulSet/" + trimLastSegment(labels[labelStatefulSetPodName])
	case labels[labelJobName] != "":
		return "Job/" + labels[labelJobName]
	case replicated:
		if name, ok := strings.CutSuffix(trimLastSegment(pod), "-"+hash); ok {
			return "Deployment/" + name
		}
	case revised:
		return "DaemonSet/" + trimLastSegment(pod)
	}
	return ""
}
