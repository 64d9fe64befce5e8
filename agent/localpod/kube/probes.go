package kube

import (
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
)

// probeRates returns the value of localpod.Pod.ProbeRates.
func probeRates(p *corev1.Pod) map[uint16]float64 {
	rates := map[uint16]float64{}
	for _, c := range slices.Concat(p.Spec.InitContainers, p.Spec.Containers) {
		for _, probe := range []*corev1.Probe{c.LivenessProbe, c.ReadinessProbe} {
			if probe != nil {
				rates[probedPort(c, probe.ProbeHandler)] += 1 / float64(max(probe.PeriodSeconds, 1))
			}
		}
		for _, handler := range occasionalHandlers(c) {
			rates[probedPort(c, handler)] += 0
		}
	}
	delete(rates, 0)
	return rates
}

// occasionalHandlers returns the handlers that the kubelet runs only when a container starts or stops.
func occasionalHandlers(c corev1.Container) (all []corev1.ProbeHandler) {
	if c.StartupProbe != nil {
		all = append(all, c.StartupProbe.ProbeHandler)
	}
	if c.Lifecycle == nil {
		return all
	}
	for _, hook := range []*corev1.LifecycleHandler{c.Lifecycle.PostStart, c.Lifecycle.PreStop} {
		if hook != nil {
			all = append(all, corev1.ProbeHandler{HTTPGet: hook.HTTPGet})
		}
	}
	return all
}

// probedPort returns the port to which a handler connects, or 0 if there is none.
func probedPort(c corev1.Container, h corev1.ProbeHandler) uint16 {
	var port intstr.IntOrString
	switch {
	case h.HTTPGet != nil:
		port = h.HTTPGet.Port
	case h.TCPSocket != nil:
		port = h.TCPSocket.Port
	case h.GRPC != nil:
		port = intstr.FromInt32(h.GRPC.Port)
	}
	for _, declared := range c.Ports {
		if port.Type == intstr.String && declared.Name == port.StrVal {
			return uint16(declared.ContainerPort)
		}
	}
	return uint16(port.IntValue())
}
