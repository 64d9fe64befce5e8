package manifest

import (
	"cmp"
	"fmt"
	"maps"

	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
)

// Placeholders for the parts of label values that Kubernetes generates when it creates an object: a name suffix, and a
// UID.
const (
	unknownSuffix = "-00000000"
	unknownUID    = "00000000-0000-0000-0000-000000000000"
)

// podLabels returns the labels of a workload's pod with the given index: those of the template, and those that the
// controller adds.
func (o *workloadObject) podLabels(kind string, template map[string]string, index int32) map[string]string {
	out := map[string]string{}
	maps.Copy(out, template)
	switch kind {
	case "StatefulSet":
		ordinal := fmt.Sprint(o.Spec.Ordinals.Start + index)
		out[appsv1.StatefulSetPodNameLabel], out[appsv1.PodIndexLabel] = o.Name+"-"+ordinal, ordinal
		out[appsv1.StatefulSetRevisionLabel] = o.Name + unknownSuffix
	case "Job", "CronJob":
		name, uid := o.Name, cmp.Or(string(o.UID), unknownUID)
		if kind == "CronJob" || o.GenerateName != "" && o.UID == "" {
			name, uid = name+unknownSuffix, unknownUID
		}
		if !o.Spec.ManualSelector {
			out[batchv1.JobNameLabel], out["job-name"] = name, name
			out[batchv1.ControllerUidLabel], out["controller-uid"] = uid, uid
		}
		if cmp.Or(o.Spec.CompletionMode, o.Spec.JobTemplate.Spec.CompletionMode) == string(batchv1.IndexedCompletion) {
			out[batchv1.JobCompletionIndexAnnotation] = fmt.Sprint(index)
		}
	default:
		return template
	}
	return out
}
