// Package podtemplate converts a controller's pod template to what `kith policy suggest` needs of it: the labels, and
// the ports that its containers declare or have probed.
package podtemplate

import (
	"slices"

	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/suggest"
)

// Convert converts a template. service is the serviceName of a StatefulSet, and otherwise empty.
func Convert(t corev1.PodTemplateSpec, service string) suggest.Template {
	out := suggest.Template{Labels: t.Labels, Service: service}
	add := func(protocol corev1.Protocol, number int32) {
		port := identity.NamedPort{Protocol: identity.TCP, Number: uint16(number)}
		switch protocol {
		case corev1.ProtocolUDP:
			port.Protocol = identity.UDP
		case corev1.ProtocolSCTP:
			port.Protocol = identity.SCTP
		}
		if number > 0 && int32(port.Number) == number {
			out.Ports = append(out.Ports, port)
		}
	}
	for _, c := range slices.Concat(t.Spec.Containers, t.Spec.InitContainers) {
		for _, p := range c.Ports {
			add(p.Protocol, p.ContainerPort)
		}
		for _, probe := range []*corev1.Probe{c.ReadinessProbe, c.LivenessProbe, c.StartupProbe} {
			add(corev1.ProtocolTCP, probedPort(probe))
		}
	}
	return out
}

// probedPort returns 0 if the probe has no port, or has the name of a declared one.
func probedPort(probe *corev1.Probe) int32 {
	switch {
	case probe == nil:
	case probe.HTTPGet != nil:
		return probe.HTTPGet.Port.IntVal
	case probe.TCPSocket != nil:
		return probe.TCPSocket.Port.IntVal
	case probe.GRPC != nil:
		return probe.GRPC.Port
	}
	return 0
}
