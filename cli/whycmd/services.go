package whycmd

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/why"
)

// serviceProxyLabel makes kube-proxy ignore a Service, whatever its value.
const serviceProxyLabel = "service.kubernetes.io/service-proxy-name"

func convertService(o *corev1.Service, endpoints []discoveryv1.EndpointSlice) why.Service {
	s := why.Service{
		PodKey: identity.PodKey{Namespace: o.Namespace, Name: o.Name}, Selector: o.Spec.Selector,
		Headless:             o.Spec.ClusterIP == corev1.ClusterIPNone,
		InternalTrafficLocal: o.Spec.InternalTrafficPolicy != nil && *o.Spec.InternalTrafficPolicy == corev1.ServiceInternalTrafficPolicyLocal,
		ExternalTrafficLocal: o.Spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal,
	}
	if o.Spec.Type == corev1.ServiceTypeExternalName {
		s.ExternalName = o.Spec.ExternalName
	}
	for _, ip := range append([]string{o.Spec.ClusterIP}, o.Spec.ClusterIPs...) {
		s.ClusterIPs = appendIP(s.ClusterIPs, ip)
	}
	for _, ip := range o.Spec.ExternalIPs {
		s.ExternalIPs = appendIP(s.ExternalIPs, ip)
	}
	if name, isSet := o.Labels[serviceProxyLabel]; isSet {
		s.ProxyName = cmp.Or(name, "unnamed")
	}
	s.HasSessionAffinity = o.Spec.SessionAffinity == corev1.ServiceAffinityClientIP
	addLoadBalancer(&s, o)
	for _, p := range o.Spec.Ports {
		port := why.ServicePort{
			Name: p.Name, Protocol: convertProtocol(p.Protocol), Number: uint16(p.Port), TargetPort: p.TargetPort.String(), NodePort: uint16(p.NodePort),
		}
		if port.TargetPort == "0" || port.TargetPort == "" {
			port.TargetPort = fmt.Sprint(p.Port)
		}
		s.Ports = append(s.Ports, port)
	}
	for _, e := range endpoints {
		if e.Namespace == o.Namespace && e.Labels[discoveryv1.LabelServiceName] == o.Name {
			addEndpoints(&s, e)
		}
	}
	return s
}

func addLoadBalancer(s *why.Service, o *corev1.Service) {
	s.IsLoadBalancer = o.Spec.Type == corev1.ServiceTypeLoadBalancer
	for _, ingress := range o.Status.LoadBalancer.Ingress {
		s.ExternalIPs = appendIP(s.ExternalIPs, ingress.IP)
		if deref(ingress.IPMode) != corev1.LoadBalancerIPModeProxy {
			s.LoadBalancerVIPs = appendIP(s.LoadBalancerVIPs, ingress.IP)
		}
	}
	s.IsProxied = len(o.Status.LoadBalancer.Ingress) > 0 && len(s.LoadBalancerVIPs) == 0 // ipMode: Proxy, or only hostnames
	for _, text := range o.Spec.LoadBalancerSourceRanges {
		if cidr, err := netip.ParsePrefix(strings.TrimSpace(text)); err == nil { // the API server accepts spaces here
			s.SourceRanges = append(s.SourceRanges, cidr)
		}
	}
}

func addEndpoints(s *why.Service, slice discoveryv1.EndpointSlice) {
	if s.Headless && len(s.Ports) == 0 {
		slice.Ports = []discoveryv1.EndpointPort{{}} // DNS returns the endpoints of a Service without ports too
	}
	s.Backends = append(s.Backends, backends(slice)...)
	if slices.ContainsFunc(slice.Endpoints, func(e discoveryv1.Endpoint) bool { return e.Hints != nil }) {
		s.HasTopologyHints = true
	}
	slice.Endpoints = slices.DeleteFunc(slices.Clone(slice.Endpoints), func(e discoveryv1.Endpoint) bool {
		isServing := e.Conditions.Serving == nil || *e.Conditions.Serving
		return !isServing || !deref(e.Conditions.Terminating)
	})
	s.TerminatingBackends = append(s.TerminatingBackends, backends(slice)...)
}

// backends returns one backend for each endpoint and port of an EndpointSlice.
func backends(slice discoveryv1.EndpointSlice) []why.Backend {
	var all []why.Backend
	for _, e := range slice.Endpoints {
		for _, port := range slice.Ports {
			for _, address := range appendIP(nil, firstAddress(e.Addresses)) {
				all = append(all, why.Backend{
					PortName: deref(port.Name), Address: address, Number: uint16(deref(port.Port)), Node: deref(e.NodeName),
					Ready: e.Conditions.Ready == nil || *e.Conditions.Ready,
				})
			}
		}
	}
	return all
}

// firstAddress returns the first address of an endpoint, which is the only one that the EndpointSlice API requires
// consumers to use.
func firstAddress(addresses []string) string {
	if len(addresses) == 0 {
		return ""
	}
	return addresses[0]
}
