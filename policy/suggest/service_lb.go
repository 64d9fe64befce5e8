package suggest

import (
	"slices"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/frontend"
)

// serviceLBNamespace is where k3s runs ServiceLB by default. Elsewhere, any team could give a pod ServiceLB's labels.
const serviceLBNamespace = "kube-system"

// isServiceLBInstanceLabel reports whether key is the label of a ServiceLB pod that contains its Service's UID.
func isServiceLBInstanceLabel(podLabels map[string]string, key string) bool {
	return key == "app" && frontend.ServiceLBLabels(podLabels) != nil
}

// serviceLBPeers returns the peers for the pods with which k3s's ServiceLB forwards the clients of a rule's Services.
// kube-proxy takes the clients of the published IPs, so a recording may lack these pods. A client of any other node
// address arrives from a ServiceLB pod's IP, which an ipBlock leaves out with the pod range.
func (cs *clusterSnapshot) serviceLBPeers(peerGroup []*peerPorts) (peers []policy.Peer) {
	var frontends []frontend.Port
	for _, p := range peerGroup {
		frontends = append(frontends, p.frontends...)
	}
	for _, w := range cs.workloads {
		if w.namespace != serviceLBNamespace {
			continue
		}
		podLabels := w.pods[0].Labels
		if slices.ContainsFunc(frontends, func(f frontend.Port) bool { return f.IsForwarded() && f.IsServiceLBPod(podLabels) }) {
			peers = append(peers, policy.Peer{
				Namespaces: labels.SelectorFromSet(labels.Set{identity.NameLabel: w.namespace}),
				Pods:       labels.SelectorFromSet(frontend.ServiceLBLabels(podLabels)),
			})
		}
	}
	return peers
}
