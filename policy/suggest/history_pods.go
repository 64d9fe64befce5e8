package suggest

import (
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/podlabels"
	"github.com/kithnet/kith/policy/flow"
)

// isSummarized reports whether p represents a workload in a traffic history (see flow.EndpointSummary), or one that has
// only a manifest. The name of a real pod has no slash.
func isSummarized(p identity.Pod) bool { return strings.Contains(p.Name, "/") }

// withOmittedLabels returns the labels of a recorded pod. It takes the values that a traffic history omits from a
// running pod of the same workload, so that existing policies are evaluated as they apply today.
func (cs *clusterSnapshot) withOmittedLabels(p flow.Endpoint) map[string]string {
	if p.Summary == nil {
		return p.Labels
	}
	all := labels.Merge(p.Labels, nil)
	if p.OmitsLabel(podlabels.JobName) && slices.Contains(p.Summary.OmittedLabels, podlabels.JobName) {
		all[podlabels.JobName] = "run-00000000" // has the suffix of a CronJob's run, so that no selector uses the value
	}
	for _, running := range cs.Pods {
		if running.Namespace != p.Namespace || workloadName(running) != p.Workload {
			continue
		}
		for key, value := range running.Labels {
			if p.OmitsLabel(key) {
				all[key] = value
			}
		}
		break
	}
	return all
}

// addRecordedPorts gives a summarized pod the port names that a traffic history recorded for it.
func (cs *clusterSnapshot) addRecordedPorts(p flow.Endpoint, protocol string) {
	pod, known := cs.pods[podKeyOf(p)]
	if !known || p.Summary == nil {
		return
	}
	for _, name := range p.Summary.PortNames {
		if port := (identity.NamedPort{Name: name, Protocol: protocolOf(protocol), Number: p.Port}); !slices.Contains(pod.Ports, port) {
			pod.Ports = append(pod.Ports, port)
		}
	}
	cs.pods[pod.Key()] = pod
}
