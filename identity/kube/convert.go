package kube

import (
	"fmt"
	"net/netip"

	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/identity"
)

// ConvertPod converts a *corev1.Pod to an identity.Pod.
func ConvertPod(obj any) (identity.Pod, error) {
	p, ok := obj.(*corev1.Pod)
	if !ok {
		return identity.Pod{}, fmt.Errorf("convert pod: unexpected type %T", obj)
	}
	return identity.Pod{
		Namespace: p.Namespace, Name: p.Name, UID: runtimeUID(p), Created: p.CreationTimestamp.Time,
		Labels: p.Labels, Ports: namedPorts(p), Addresses: podIPs(p), Node: announcingNode(p),
	}, nil
}

// ConvertNamespace converts a *corev1.Namespace to an identity.Namespace.
func ConvertNamespace(obj any) (identity.Namespace, error) {
	n, ok := obj.(*corev1.Namespace)
	if !ok {
		return identity.Namespace{}, fmt.Errorf("convert namespace: unexpected type %T", obj)
	}
	mode, _ := identity.ModeOf(n.Annotations)
	return identity.Namespace{Name: n.Name, Labels: n.Labels, Mode: mode, Terminating: n.DeletionTimestamp != nil}, nil
}

// runtimeUID returns the UID by which the container runtime knows the pod. For a static pod, the API server has only a
// mirror pod with a different UID, and the runtime's UID is in an annotation.
func runtimeUID(p *corev1.Pod) string {
	if static := p.Annotations[corev1.MirrorPodAnnotationKey]; static != "" {
		return static
	}
	return string(p.UID)
}

// ownsAddresses reports whether the IPs in a pod's status belong to it. That is false for host-network and terminated
// pods.
func ownsAddresses(p *corev1.Pod) bool {
	return !p.Spec.HostNetwork && p.Status.Phase != corev1.PodSucceeded && p.Status.Phase != corev1.PodFailed
}

// announcingNode returns the name of the node that may announce the pod's IPs, or "" if the pod cannot have its own
// IPs.
func announcingNode(p *corev1.Pod) string {
	if !ownsAddresses(p) {
		return ""
	}
	return p.Spec.NodeName
}

// podIPs returns the IPs that currently belong to the pod.
func podIPs(p *corev1.Pod) []netip.Addr {
	if !ownsAddresses(p) {
		return nil
	}
	var out []netip.Addr
	for _, ip := range p.Status.PodIPs {
		if a, err := netip.ParseAddr(ip.IP); err == nil {
			out = append(out, a.Unmap())
		}
	}
	if len(out) == 0 {
		if a, err := netip.ParseAddr(p.Status.PodIP); err == nil {
			out = append(out, a.Unmap())
		}
	}
	return out
}

// namedPorts returns the named ports of the pod's regular and sidecar containers.
func namedPorts(p *corev1.Pod) []identity.NamedPort {
	var out []identity.NamedPort
	for _, c := range p.Spec.InitContainers {
		if c.RestartPolicy != nil && *c.RestartPolicy == corev1.ContainerRestartPolicyAlways {
			out = appendPorts(out, c.Ports)
		}
	}
	for _, c := range p.Spec.Containers {
		out = appendPorts(out, c.Ports)
	}
	return out
}

func appendPorts(out []identity.NamedPort, ports []corev1.ContainerPort) []identity.NamedPort {
	for _, c := range ports {
		p, ok := convertProtocol(c.Protocol)
		if c.Name != "" && ok && c.ContainerPort > 0 && c.ContainerPort <= 65535 {
			out = append(out, identity.NamedPort{Name: c.Name, Protocol: p, Number: uint16(c.ContainerPort)})
		}
	}
	return out
}

func convertProtocol(p corev1.Protocol) (identity.Protocol, bool) {
	switch p {
	case corev1.ProtocolTCP, "":
		return identity.TCP, true
	case corev1.ProtocolUDP:
		return identity.UDP, true
	case corev1.ProtocolSCTP:
		return identity.SCTP, true
	}
	return 0, false
}
