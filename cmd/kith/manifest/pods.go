package manifest

import (
	"fmt"
	"net/netip"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/identity"
	identitykube "github.com/kithnet/kith/identity/kube"
)

// parsedPod is a pod, with the details that identity.Pod does not have.
type pod struct {
	identity.Pod
	live       bool // read from an API server
	node       string
	host       bool         // uses hostNetwork
	hostIPs    []netip.Addr // for a hostNetwork pod, the node IPs in its status
	finished   bool
	owner      *metav1.OwnerReference // the controller that created the pod
	several    bool                   // represents a workload with more than one replica
	twin       []netip.Addr           // if replicated, the IPs of the second replica
	twinLabels map[string]string
}

// secondReplica returns the second pod of a replicated workload. Its name is invalid in Kubernetes, so it cannot
// collide with a real pod.
func (p pod) another() identity.Pod {
	p.Pod.Name += " (another)"
	p.Pod.Addresses, p.Pod.Labels = p.twin, p.twinLabels
	return p.Pod
}

func (r *reader) pod(at place) {
	var o corev1.Pod
	if !r.take(&at, "Pod", &o, "spec", "status") {
		return
	}
	var addresses []netip.Addr
	for i, ip := range o.Status.PodIPs {
		addresses = r.address(at, fmt.Sprintf("status.podIPs[%d].ip", i), ip.IP, addresses)
	}
	if o.Status.PodIP != "" && len(o.Status.PodIPs) == 0 {
		addresses = r.address(at, "status.podIP", o.Status.PodIP, addresses)
	}
	p, err := modelPod(&o)
	if err != nil {
		r.fail(at, "", err.Error())
		return
	}
	if p.host {
		p.hostIPs = addresses
	}
	p.live = at.live
	r.pods = append(r.pods, p)
}

func modelPod(o *corev1.Pod) (pod, error) {
	p, err := identitykube.Pod(o)
	if err != nil {
		return pod{}, err
	}
	return pod{
		Pod: p, node: o.Spec.NodeName, host: o.Spec.HostNetwork, owner: metav1.GetControllerOf(o),
		finished: o.Status.Phase == corev1.PodSucceeded || o.Status.Phase == corev1.PodFailed,
	}, nil
}
