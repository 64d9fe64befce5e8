package whycmd

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/why"
)

// ToWhySnapshot converts a snapshot of API objects, including Services and EndpointSlices, into the cluster model that
// package why evaluates.
func ToWhySnapshot(s cluster.Snapshot) (whySnapshot why.Snapshot, err error) {
	found, err := manifest.Read(manifest.LiveSource(s.Manifests()))
	if err != nil {
		return whySnapshot, err
	}
	whySnapshot.Cluster, whySnapshot.InvalidPolicies = found.Cluster, found.InvalidPolicies
	var nodes corev1.NodeList
	var pods corev1.PodList
	var services corev1.ServiceList
	var endpoints discoveryv1.EndpointSliceList
	ranges := networkingv1.ServiceCIDRList{}
	for _, list := range []struct {
		text []byte
		into any
	}{{s.Nodes, &nodes}, {s.Pods, &pods}, {s.Services, &services}, {s.EndpointSlices, &endpoints}} {
		if err := json.Unmarshal(list.text, list.into); err != nil && list.text != nil {
			return whySnapshot, fmt.Errorf("decode the API server's response: %w", err)
		}
	}
	_ = json.Unmarshal(s.ServiceCIDRs, &ranges) // empty if the API server does not serve ServiceCIDRs
	for _, r := range ranges.Items {
		for _, text := range r.Spec.CIDRs {
			if cidr, err := netip.ParsePrefix(text); err == nil {
				whySnapshot.ServiceCIDRs = append(whySnapshot.ServiceCIDRs, cidr)
			}
		}
	}
	whySnapshot.Gaps = why.PermissionGaps{MissingPermissions: s.MissingPermissions, IncompleteIPs: s.LacksMoreThanPolicies()}
	if s.Nodes == nil {
		whySnapshot.Cluster.Nodes = nodesFromPods(pods.Items)
	}
	whySnapshot.NodeConditions, whySnapshot.SecondaryIPOwners = map[string]string{}, map[netip.Addr][]string{}
	for i, n := range nodes.Items {
		whySnapshot.NodeConditions[n.Name] = unhealthyConditions(&nodes.Items[i])
		if slices.ContainsFunc(n.Status.Conditions, func(c corev1.NodeCondition) bool {
			return c.Type == corev1.NodeReady && c.Status != corev1.ConditionTrue
		}) {
			whySnapshot.NotReady = append(whySnapshot.NotReady, n.Name)
		}
		for _, a := range secondaryAddresses(n) {
			whySnapshot.SecondaryIPOwners[a] = append(whySnapshot.SecondaryIPOwners[a], n.Name)
		}
	}
	waiting := map[identity.PodKey]bool{}
	for i := range pods.Items {
		p := convertPod(&pods.Items[i])
		whySnapshot.Pods = append(whySnapshot.Pods, p)
		waiting[p.PodKey] = len(p.Addresses) == 0
	}
	// manifest.Read gives placeholder IPs to pods that lack one. In a live cluster such a pod really has no IP, so
	// remove it.
	whySnapshot.Cluster.Pods = slices.DeleteFunc(whySnapshot.Cluster.Pods, func(p identity.Pod) bool { return waiting[p.Key()] })
	for i := range services.Items {
		whySnapshot.Services = append(whySnapshot.Services, convertService(&services.Items[i], endpoints.Items))
	}
	return whySnapshot, nil
}

func secondaryAddresses(n corev1.Node) []netip.Addr {
	return overlay.ParseSecondaryAddresses(n.Annotations[overlay.SecondaryAddressesAnnotation])
}

// nodesFromPods infers the nodes from their pods, for a user who may not list Nodes.
func nodesFromPods(pods []corev1.Pod) (nodes []policy.Node) {
	for _, o := range pods {
		p := convertPod(&o)
		if p.UnreachableReason != "" {
			continue
		}
		i := slices.IndexFunc(nodes, func(n policy.Node) bool { return n.Name == p.Node })
		if i < 0 {
			i, nodes = len(nodes), append(nodes, policy.Node{Name: p.Node})
		}
		for _, ip := range o.Status.HostIPs {
			nodes[i].Addresses = appendIP(nodes[i].Addresses, ip.IP)
		}
		for _, a := range p.Addresses {
			if !p.HostNetwork {
				nodes[i].PodCIDRs = append(nodes[i].PodCIDRs, netip.PrefixFrom(a, a.BitLen()))
			}
		}
	}
	return nodes
}

// unhealthyConditions describes a node's abnormal conditions.
func unhealthyConditions(o *corev1.Node) string {
	var all []string
	for _, c := range o.Status.Conditions {
		if cluster.IsAbnormal(c) {
			all = append(all, fmt.Sprintf("%s is %s, %s", c.Type, c.Status, cmp.Or(strings.TrimSuffix(c.Message, "."), c.Reason)))
		}
	}
	return strings.Join(all, "; ")
}

func convertPod(o *corev1.Pod) why.Pod {
	p := why.Pod{
		PodKey: identity.PodKey{Namespace: o.Namespace, Name: o.Name}, Labels: o.Labels, IsDeleted: o.DeletionTimestamp != nil,
		Node: o.Spec.NodeName, HostNetwork: o.Spec.HostNetwork, UnreachableReason: unreachableReason(o), NotReadyReason: containerFailure(o),
	}
	if owner := metav1.GetControllerOf(o); owner != nil {
		p.OwnerKind, p.OwnerName = owner.Kind, owner.Name
	}
	for _, ip := range o.Status.PodIPs {
		p.Addresses = appendIP(p.Addresses, ip.IP)
	}
	if len(p.Addresses) == 0 {
		p.Addresses = appendIP(nil, o.Status.PodIP)
	}
	for _, c := range o.Status.Conditions {
		p.Ready = p.Ready || c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue
	}
	for _, c := range slices.Concat(o.Spec.InitContainers, o.Spec.Containers) {
		for _, port := range c.Ports {
			p.Ports = append(p.Ports, identity.NamedPort{Name: port.Name, Protocol: convertProtocol(port.Protocol), Number: uint16(port.ContainerPort)})
			if port.HostPort != 0 {
				p.HostPorts = append(p.HostPorts, convertHostPort(port))
			}
		}
	}
	return p
}

func convertHostPort(port corev1.ContainerPort) why.HostPort {
	p := why.HostPort{Protocol: convertProtocol(port.Protocol), Number: uint16(port.HostPort), ContainerPort: uint16(port.ContainerPort)}
	if a, err := netip.ParseAddr(port.HostIP); err == nil && !a.IsUnspecified() {
		p.Address = a.Unmap()
	}
	return p
}

// unreachableReason explains why a pod cannot be reached. It returns "" if the pod has an IP and has not terminated.
func unreachableReason(o *corev1.Pod) string {
	switch {
	case o.Status.Phase == corev1.PodSucceeded || o.Status.Phase == corev1.PodFailed:
		return fmt.Sprintf("has terminated: %s", cmp.Or(o.Status.Reason, string(o.Status.Phase)))
	case o.Status.PodIP != "" || len(o.Status.PodIPs) > 0:
		return ""
	}
	for _, c := range o.Status.Conditions {
		if c.Type == corev1.PodScheduled && c.Status == corev1.ConditionFalse {
			return "is not scheduled: " + cmp.Or(c.Message, c.Reason)
		}
	}
	return "has no IP address: " + cmp.Or(containerFailure(o), "it is "+cmp.Or(string(o.Status.Phase), "not started"))
}

// containerFailure describes the first container of a pod that is waiting or has failed. It returns "" if the pod's
// status shows none.
func containerFailure(o *corev1.Pod) string {
	for _, c := range slices.Concat(o.Status.InitContainerStatuses, o.Status.ContainerStatuses) {
		if waiting := c.State.Waiting; waiting != nil && waiting.Reason != "" && waiting.Reason != "PodInitializing" {
			return fmt.Sprintf("its container %s is waiting: %s", c.Name, waiting.Reason)
		}
		if t := c.State.Terminated; t != nil && t.ExitCode != 0 {
			return fmt.Sprintf("its container %s exited with code %d", c.Name, t.ExitCode)
		}
	}
	return ""
}

// appendIP appends the IP in text to all, unless it is a duplicate or is not an IP, such as the "None" of a headless
// Service.
func appendIP(all []netip.Addr, text string) []netip.Addr {
	a, err := netip.ParseAddr(text)
	if err != nil || slices.Contains(all, a.Unmap()) {
		return all
	}
	return append(all, a.Unmap())
}

func convertProtocol(p corev1.Protocol) identity.Protocol {
	switch p {
	case corev1.ProtocolUDP:
		return identity.UDP
	case corev1.ProtocolSCTP:
		return identity.SCTP
	}
	return identity.TCP
}

func deref[T any](p *T) (v T) {
	if p != nil {
		v = *p
	}
	return v
}
