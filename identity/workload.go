package identity

import (
	"maps"

	"github.com/kithnet/kith/internal/podlabels"
	"github.com/kithnet/kith/internal/reservedkeys"
)

// WorkloadLabels returns a pod's labels without those that Kubernetes controllers add to distinguish the replicas or
// revisions of a workload, and without the reserved keys, which no selector can match.
func WorkloadLabels(all map[string]string) map[string]string {
	out := maps.Clone(all)
	maps.DeleteFunc(out, func(key, _ string) bool { return podlabels.IsAddedByController(key) || reservedkeys.IsReserved(key) })
	return out
}
