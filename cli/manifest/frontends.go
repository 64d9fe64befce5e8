package manifest

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/policy/frontend"
	"github.com/kithnet/kith/policy/lint"
)

// frontendSet collects the ports of Services, and the routes that lead to them.
type frontendSet struct {
	ports  []servicePort
	routed map[portReference]bool
}

type servicePort struct {
	frontend.Port
	name   string
	number uint16
}

// portReference identifies a Service's port by either its name or its number.
type portReference struct {
	namespace, service, name string
	number                   uint16
}

// collectFrontends records an object if it is a Service or a route.
func (r *reader) collectFrontends(src sourceObject, t metav1.TypeMeta) {
	switch group := t.GroupVersionKind().Group; {
	case group == "" && t.Kind == "Service":
		r.frontends.ports = append(r.frontends.ports, r.lintObject(src, t.Kind).servicePorts()...)
	case t.Kind == "Ingress" || t.Kind == "VirtualService" || strings.Contains(t.Kind, "Route"):
		for _, b := range r.lintObject(src, t.Kind).backends(group) {
			r.frontends.routed[portReference{b.Namespace, b.Service, b.Port.Name, b.Port.First}] = b.DenialCode == lint.RouteDenied
		}
	}
}

func (o lintObject) servicePorts() (all []servicePort) {
	node := o.at.node
	serviceType, selector := textAt(node, "spec.type"), labelsAt(node, "spec.selector")
	if len(selector) == 0 || serviceType == "ExternalName" {
		return nil
	}
	hasExternalIPs := textAt(node, "spec.externalIPs") != ""
	p := frontend.Port{
		Namespace: o.Namespace, Service: o.Name, Selector: selector.AsSelector(),
		IsExternal: serviceType == "NodePort" || serviceType == "LoadBalancer" || hasExternalIPs,
		IsLocal:    textAt(node, "spec.externalTrafficPolicy") == "Local",
	}
	p.IsLoadBalancer = serviceType == "LoadBalancer"
	// Source ranges do not apply to external IPs, and a load balancer that is a proxy connects from its own IPs.
	isProxy := textAt(node, "status.loadBalancer.ingress.ipMode") == string(corev1.LoadBalancerIPModeProxy)
	if p.IsLoadBalancer && !hasExternalIPs && !isProxy {
		p.SourceRanges = sourceRanges(node)
	}
	hasOnlyHostname := textAt(node, "status.loadBalancer.ingress.hostname") != "" && textAt(node, "status.loadBalancer.ingress.ip") == ""
	p.IsProxied = isProxy || hasOnlyHostname
	for _, name := range nodesAt(node, "spec.ipFamilies") {
		if family, ok := map[string]netip.Addr{"IPv4": netip.IPv4Unspecified(), "IPv6": netip.IPv6Unspecified()}[name.Value]; ok {
			p.Families = append(p.Families, family)
		}
	}
	for _, port := range nodesAt(node, "spec.ports") {
		p.Target, p.NodePort = portAt(port, "targetPort", "port"), portAt(port, "nodePort").First
		all = append(all, servicePort{p, textAt(port, "name"), portAt(port, "port").First})
	}
	return all
}

// sourceRanges returns the loadBalancerSourceRanges of a Service. kube-proxy reads only this field, and ignores the
// annotation that preceded it.
func sourceRanges(service *yaml.Node) (all []netip.Prefix) {
	for _, text := range nodesAt(service, "spec.loadBalancerSourceRanges") {
		if cidr, err := netip.ParsePrefix(strings.TrimSpace(text.Value)); err == nil {
			all = append(all, cidr.Masked())
		}
	}
	return all
}

// finish returns the ports, sorted by Service.
func (s frontendSet) finish() (all []frontend.Port) {
	for _, p := range s.ports {
		p.IsRouted = s.routed[portReference{p.Namespace, p.Service, p.name, 0}] || s.routed[portReference{p.Namespace, p.Service, "", p.number}]
		all = append(all, p.Port)
	}
	slices.SortStableFunc(all, func(a, b frontend.Port) int { return cmp.Compare(a.Name(), b.Name()) })
	return all
}
