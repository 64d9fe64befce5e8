package identity

import (
	"maps"

	"github.com/kithnet/kith/internal/peerkeys"
)

// WorkloadLabels returns a pod's labels without those that Kubernetes controllers add to distinguish the replicas or
// revisions of a workload, and without the reserved keys, which no selector can match.
func WorkloadLabels(all map[string]string) map[string]string {
	out := maps.Clone(all)
	for _, key := range []string{
		"pod-template-hash", "controller-revision-hash", "pod-template-generation", "job-name", "controller-uid",
		"statefulset.kubernetes.io/pod-name", "apps.kubernetes.io/pod-index",
		"batch.kubernetes.io/job-name", "batch.kubernetes.io/controller-uid", "batch.kubernetes.io/job-completion-index",
	} {
		delete(out, key)
	}
	maps.DeleteFunc(out, func(key, _ string) bool { return peerkeys.IsReserved(key) })
	return out
}
