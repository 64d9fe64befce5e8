package history

import (
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/kithnet/kith/internal/podlabels"
)

// maxLabels limits the label keys of one endpoint, so that a pod cannot fill the histories of its peers.
const maxLabels = 32

// cronJobSuffix matches the timestamp that a CronJob appends to its Jobs' names, ordinalSuffix the index that operators
// append to pod names, and generatedSuffix what the API server appends to metadata.generateName.
var (
	cronJobSuffix   = regexp.MustCompile(`-\d{8,}$`)
	ordinalSuffix   = regexp.MustCompile(`-\d+$`)
	generatedSuffix = regexp.MustCompile(`-[bcdfghjklmnpqrstvwxz24-9]{5}$`)
)

// WorkloadName returns the kind/name of a pod's workload, without the parts that change with each run: Deployment/web,
// CronJob/backup, or Pod/debug for a pod without a known controller. A generated suffix becomes *, as in Job/migrate-*.
// Agents also store Job/* and Pod/* when many differently named Jobs or pods come and go.
// The argument name is the result of flow.InferWorkload for the pod.
func WorkloadName(pod, name string) string {
	job, isJob := strings.CutPrefix(name, "Job/")
	switch {
	case isJob && cronJobSuffix.MatchString(job):
		return "CronJob/" + cronJobSuffix.ReplaceAllString(job, "")
	case name == "":
		name = "Pod/" + pod
	case !isJob:
		return name
	}
	if generatedSuffix.MatchString(name) {
		return generatedSuffix.ReplaceAllString(name, "-"+Wildcard)
	}
	if isJob {
		return name
	}
	return ordinalSuffix.ReplaceAllString(name, "")
}

// PodEndpoint returns the endpoint that represents a pod. workload is the result of flow.InferWorkload for it.
func PodEndpoint(namespace, pod, workload string, labels map[string]string) Endpoint {
	e := Endpoint{Kind: KindWorkload, Namespace: namespace, Name: WorkloadName(pod, workload)}
	for i, key := range slices.Sorted(maps.Keys(labels)) {
		value := labels[key]
		switch {
		case i == maxLabels:
			e.OmittedLabels = []string{Wildcard}
			return e
		case podlabels.IsVolatile(key, podlabels.Version|podlabels.Replica|podlabels.Location):
			e.OmittedLabels = append(e.OmittedLabels, key)
		case e.Labels == nil:
			e.Labels = map[string]string{key: value}
		default:
			e.Labels[key] = value
		}
	}
	return e
}
