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

// serviceLBPeers returns the peers for the pods with which k3s's ServiceLB forwards the clients of some Services.
// kube-proxy takes the clients of the published IPs, so a recording may lack these pods. A client of any other node
// address arrives from a ServiceLB pod's IP, which an ipBlock leaves out with the pod range.
func (cs *clusterSnapshot) serviceLBPeers(frontends ...frontend.Port) (peers []policy.Peer) {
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

// serviceLBRules returns the rules for ServiceLB that a workload in ServiceLB's namespace needs once it loses its policy
// by namespace, whose rule for the namespace has admitted those pods.
func (cs *clusterSnapshot) serviceLBRules(w *workload) (rules []rule) {
	for _, f := range cs.frontends {
		if w.namespace != serviceLBNamespace || f.TargetPortOn(cs.pods[w.pods[0].Key()]) == 0 {
			continue
		}
		if peers := cs.serviceLBPeers(f); len(peers) > 0 {
			rules = append(rules, widenedRule(policy.Rule{Peers: peers, Ports: []policy.Port{f.Target}}, "k3s's ServiceLB, which forwards the clients of the nodes' other addresses"))
		}
	}
	return rules
}

// allServiceLB returns one workload for the ServiceLB pods of all current and future Services, if the cluster has any.
func (cs *clusterSnapshot) allServiceLB() []*workload {
	i := slices.IndexFunc(cs.workloads, (*workload).isServiceLB)
	if i < 0 {
		return nil
	}
	return []*workload{{namespace: serviceLBNamespace, pods: cs.workloads[i].pods, selector: frontend.ServiceLBSelector()}}
}

func (w *workload) isServiceLB() bool {
	return w.namespace == serviceLBNamespace && frontend.ServiceLBLabels(w.pods[0].Labels) != nil
}

// addServiceLBPolicy adds a policy for the clients of ServiceLB's hostPorts, if the scope isolates them. The pods listen
// on no port, and enforce a Service's source ranges themselves.
func (r *Result) addServiceLBPolicy(scope namespaceScope) {
	clients := widenedRule(policy.Rule{AllPorts: true, Peers: r.snapshot.blocksOutsidePods()}, "all outside clients, because these pods only forward their hostPorts to a load balancer's Service")
	if !scope.isNew || !slices.ContainsFunc(scope.members, (*workload).isServiceLB) || len(clients.Peers) == 0 {
		return
	}
	r.explainPodRange(&clients)
	p := Policy{Policy: policy.Policy{Namespace: scope.namespace, Subject: scope.narrow(frontend.ServiceLBSelector())}, Description: "k3s's ServiceLB, also for later Services", ByNamespace: true}
	r.setRules(&p, policy.Ingress, []rule{clients})
	r.addPolicy(p, "servicelb-external")
}
