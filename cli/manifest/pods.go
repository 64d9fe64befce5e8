package manifest

import (
	"fmt"
	"net/netip"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/identity"
	identitykube "github.com/kithnet/kith/identity/kube"
	"github.com/kithnet/kith/policy/lint"
)

// parsedPod is a pod, with the details that identity.Pod does not have.
type parsedPod struct {
	identity.Pod
	fromAPIServer bool // read from an API server
	node          string
	hostNetwork   bool         // the pod runs in its node's network namespace
	hostIPs       []netip.Addr // for a hostNetwork pod, the node IPs in its status
	finished      bool
	owner         *metav1.OwnerReference // the controller that created the pod
	isPlaceholder bool                   // the pod represents its owner, which has no pod in the input
	replicated    bool                   // the pod is a placeholder for a workload with more than one replica
	replicaIPs    []netip.Addr           // if replicated, the IPs of the second replica
	replicaLabels map[string]string
	declared      *lint.Workload // nil without Source.Lint
}

// secondReplica returns a second placeholder pod for a replicated workload, so that traffic between replicas can be
// evaluated. Its name is invalid in Kubernetes, so it cannot collide with a real pod.
func (p parsedPod) secondReplica() identity.Pod {
	p.Pod.Name += " (another)"
	p.Pod.Addresses, p.Pod.Labels = p.replicaIPs, p.replicaLabels
	return p.Pod
}

func (r *reader) readPod(src sourceObject) {
	var o corev1.Pod
	if !r.decoder.decodeObject(&src, "Pod", &o, "spec", "status") {
		return
	}
	var addresses []netip.Addr
	for i, ip := range o.Status.PodIPs {
		addresses = r.decoder.appendParsedIP(src, fmt.Sprintf("status.podIPs[%d].ip", i), ip.IP, addresses)
	}
	if o.Status.PodIP != "" && len(o.Status.PodIPs) == 0 {
		addresses = r.decoder.appendParsedIP(src, "status.podIP", o.Status.PodIP, addresses)
	}
	p, err := convertPod(&o)
	if err != nil {
		r.decoder.addFieldError(src, "", err.Error())
		return
	}
	if p.hostNetwork {
		p.hostIPs = addresses
	}
	p.fromAPIServer, p.declared = src.fromAPIServer, r.podDeclarations(src, "Pod")
	r.objects.pods = append(r.objects.pods, p)
}

func convertPod(o *corev1.Pod) (parsedPod, error) {
	p, err := identitykube.ConvertPod(o)
	if err != nil {
		return parsedPod{}, err
	}
	return parsedPod{
		Pod: p, node: o.Spec.NodeName, hostNetwork: o.Spec.HostNetwork, owner: metav1.GetControllerOf(o),
		finished: o.Status.Phase == corev1.PodSucceeded || o.Status.Phase == corev1.PodFailed,
	}, nil
}
