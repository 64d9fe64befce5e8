package flow

import (
	"strings"

	"github.com/kithnet/kith/internal/podlabels"
)

// InferWorkload derives a pod's workload, as kind/name, from its name and labels. It returns the Deployment rather than
// its ReplicaSet, and "" if no built-in controller created the pod.
func InferWorkload(pod string, labels map[string]string) string {
	trimLastSegment := func(s string) string { return s[:max(strings.LastIndexByte(s, '-'), 0)] }
	hash, replicated := labels[podlabels.PodTemplateHash]
	_, revised := labels[podlabels.ControllerRevisionHash]
	switch {
	case labels[podlabels.StatefulSetPodName] != "":
		return "StatefulSet/" + trimLastSegment(labels[podlabels.StatefulSetPodName])
	case labels[podlabels.JobName] != "":
		return "Job/" + labels[podlabels.JobName]
	case replicated:
		if name, ok := strings.CutSuffix(trimLastSegment(pod), "-"+hash); ok {
			return "Deployment/" + name
		}
	case revised:
		return "DaemonSet/" + trimLastSegment(pod)
	}
	return ""
}
