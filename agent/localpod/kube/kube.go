// Package kube watches the pods that are bound to one node.
//
// Input: the API server. Output: localpod.Pod values, with details that the cluster-wide watch of package identity
// drops to save memory.
//
// Invariant: only the fields that a localpod.Pod needs are cached.
//
// Out of scope: verifying a pod's status.
package kube

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/client-go/kubernetes"

	"github.com/kithnet/kith/agent/localpod"
	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/kube/apiwatch"
)

const multusDefaultNetworkAnnotation = "v1.multus-cni.io/default-network"

// Watch watches the pods of a node. It is safe for concurrent use.
type Watch struct {
	client kubernetes.Interface
	pods   *apiwatch.Informer
}

// cacheEntry replaces a Pod in the cache, to save memory.
type cacheEntry struct {
	metav1.PartialObjectMetadata
	pod *localpod.Pod // nil for a hostNetwork pod or a finished pod
}

// New prepares a watch that calls changed after each change.
func New(client kubernetes.Interface, node string, changed func()) *Watch {
	options := apiwatch.Options{
		Name: "pods/local", FieldSelector: fields.OneTermEqualSelector("spec.nodeName", node).String(), Transform: toCacheEntry, Auxiliary: true,
	}
	return &Watch{client, apiwatch.NewInformer(client.CoreV1().Pods(metav1.NamespaceAll), options, func(_, _ any) { changed() })}
}

// Run watches until ctx ends.
func (w *Watch) Run(ctx context.Context) error {
	w.pods.Run(ctx)
	return nil
}

// HasSynced reports whether the initial list has arrived.
func (w *Watch) HasSynced() bool { return w.pods.HasSynced() }

// List returns the pods, sorted by namespace and name.
func (w *Watch) List() []localpod.Pod {
	var all []localpod.Pod
	for _, object := range w.pods.List() {
		if e, ok := object.(*cacheEntry); ok && e.pod != nil {
			all = append(all, *e.pod)
		}
	}
	slices.SortFunc(all, func(a, b localpod.Pod) int {
		return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
	})
	return all
}

// HostPorts returns the host ports in the spec of a starting pod. It asks the API server if the watch has not delivered
// that pod, so that a late watch neither hides a port nor stops the pod.
func (w *Watch) HostPorts(ctx context.Context, pod cni.Pod) ([]cni.HostPort, error) {
	for _, p := range w.List() {
		if p.Matches(pod) {
			return p.HostPorts, nil
		}
	}
	// The agent's RBAC role allows list, but not get.
	byName := metav1.ListOptions{FieldSelector: fields.OneTermEqualSelector(metav1.ObjectNameField, pod.Name).String()}
	list, err := w.client.CoreV1().Pods(pod.Namespace).List(ctx, byName)
	if err != nil {
		return nil, fmt.Errorf("ask the API server (%w): %w", cni.ErrUnavailable, err)
	}
	for i := range list.Items {
		if p := toLocalPod(&list.Items[i]); p != nil && p.Matches(pod) {
			return p.HostPorts, nil
		}
	}
	return nil, fmt.Errorf("the API server does not list the pod: %w", cni.ErrUnavailable)
}

// AddressesOfOthers returns the IPs in the status of all pods other than except.
func (w *Watch) AddressesOfOthers(except cni.Pod) []netip.Addr {
	var all []netip.Addr
	for _, p := range w.List() {
		if p.Namespace != except.Namespace || p.Name != except.Name {
			all = append(all, p.Addresses...)
		}
	}
	return all
}

func toCacheEntry(object any) (any, error) {
	p, ok := object.(*corev1.Pod)
	if !ok {
		return object, nil
	}
	e := &cacheEntry{pod: toLocalPod(p)}
	e.Namespace = p.Namespace
	e.Name = p.Name
	e.ResourceVersion = p.ResourceVersion
	return e, nil
}

func toLocalPod(p *corev1.Pod) *localpod.Pod {
	if p.Spec.HostNetwork || p.Status.Phase == corev1.PodSucceeded || p.Status.Phase == corev1.PodFailed {
		return nil
	}
	noSandbox := slices.ContainsFunc(p.Status.Conditions, func(c corev1.PodCondition) bool {
		return c.Type == corev1.PodReadyToStartContainers && c.Status == corev1.ConditionFalse
	})
	pod := &localpod.Pod{
		Namespace: p.Namespace, Name: p.Name, UID: string(p.UID), StaticUID: p.Annotations[corev1.MirrorPodAnnotationKey],
		NeedsAttachment: p.DeletionTimestamp == nil && !noSandbox && p.Annotations[multusDefaultNetworkAnnotation] == "",
		Ready: p.DeletionTimestamp == nil && slices.ContainsFunc(p.Status.Conditions, func(c corev1.PodCondition) bool {
			return c.Type == corev1.ContainersReady && c.Status == corev1.ConditionTrue
		}),
		ProbeRates: probeRates(p),
	}
	for _, ip := range p.Status.PodIPs {
		if addr, err := netip.ParseAddr(ip.IP); err == nil {
			pod.Addresses = append(pod.Addresses, addr.Unmap())
		}
	}
	// As in the kubelet, the ports of init containers are ignored.
	for _, c := range p.Spec.Containers {
		for _, port := range c.Ports {
			hostIP, err := netip.ParseAddr(port.HostIP)
			if port.HostPort > 0 && (err == nil || port.HostIP == "") {
				pod.HostPorts = append(pod.HostPorts, cni.HostPort{
					Protocol: strings.ToLower(string(port.Protocol)), HostIP: hostIP.Unmap().WithZone(""),
					Port: uint16(port.HostPort), ContainerPort: uint16(port.ContainerPort),
				})
			}
		}
	}
	return pod
}
