package manifest

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/kithnet/kith/cmd/kith/internal/lint"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// backends returns the ports to which the object sends a controller, the API server or a scraper.
func (o lintObject) backends(group string) (all []lint.Backend) {
	code, refs := lint.RouteDenied, []*yaml.Node(nil)
	switch node := o.at.node; group {
	case "networking.k8s.io":
		refs = nodesAt(node, "spec.defaultBackend.service", "spec.rules.http.paths.backend.service")
	case "gateway.networking.k8s.io":
		refs = nodesAt(node, "spec.rules.backendRefs")
	case "traefik.io", "traefik.containo.us":
		refs = nodesAt(node, "spec.routes.services")
	case "admissionregistration.k8s.io", "apiregistration.k8s.io":
		code, refs = lint.WebhookDenied, nodesAt(node, "webhooks.clientConfig.service", "spec.service")
	case "networking.istio.io":
		return o.gatewayDestinations()
	case "monitoring.coreos.com":
		return o.monitoredPorts()
	default:
		return append(o.annotatedPorts(), o.offeredPorts()...)
	}
	for _, ref := range refs {
		b := lint.Backend{Location: o.locate(ref.Line), Code: code, Namespace: cmp.Or(textAt(ref, "namespace"), o.Namespace), Service: textAt(ref, "name")}
		b.Class = o.routeClass(group)
		b.HasOtherGateways = slices.ContainsFunc(nodesAt(o.at.node, "spec.parentRefs.name"), func(name *yaml.Node) bool { return name.Value != b.Class })
		b.IsForTraefik = strings.HasPrefix(cmp.Or(textAt(o.at.node, "spec.ingressClassName"), group), "traefik")
		if b.Port = portAt(ref, "port.number", "port.name", "port"); code == lint.WebhookDenied {
			b.Port.First = cmp.Or(b.Port.First, 443)
		}
		if cmp.Or(textAt(ref, "kind"), "Service") == "Service" && textAt(ref, "weight") != "0" {
			all = append(all, b)
		}
	}
	return all
}

// routeClass returns lint.Backend.Class for a route.
func (o lintObject) routeClass(group string) string {
	switch node := o.at.node; {
	case group == "networking.k8s.io":
		return cmp.Or(textAt(node, "spec.ingressClassName"), labelsAt(node, "metadata.annotations")["kubernetes.io/ingress.class"])
	case textAt(node, "spec.parentRefs.kind") != "Service":
		return cmp.Or(textAt(node, "spec.parentRefs.name"), group)
	}
	return group
}

// gatewayDestinations returns the Services to which a VirtualService sends the traffic of a gateway.
func (o lintObject) gatewayDestinations() (all []lint.Backend) {
	for _, rule := range nodesAt(o.at.node, "spec.http", "spec.tls", "spec.tcp") {
		gateways := nodesAt(rule, "match.gateways")
		if len(gateways) == 0 {
			gateways = nodesAt(o.at.node, "spec.gateways")
		}
		if !slices.ContainsFunc(gateways, func(name *yaml.Node) bool { return name.Value != "mesh" }) {
			continue
		}
		routes := nodesAt(rule, "route")
		for _, route := range routes {
			host, _, _ := strings.Cut(textAt(route, "destination.host")+".", ".svc.")
			name, namespace, _ := strings.Cut(strings.TrimSuffix(host, "."), ".")
			if len(routes) == 1 || cmp.Or(textAt(route, "weight"), "0") != "0" {
				all = append(all, lint.Backend{
					Location: o.locate(route.Line), Code: lint.RouteDenied, Namespace: cmp.Or(namespace, o.Namespace),
					Class: "istio", Service: name, Port: portAt(route, "destination.port.number"),
				})
			}
		}
	}
	return all
}

// monitoredPorts returns the targets of a ServiceMonitor or a PodMonitor.
func (o lintObject) monitoredPorts() (all []lint.Backend) {
	node := o.at.node
	if len(nodesAt(node, "spec.selector.matchExpressions")) > 0 {
		return nil
	}
	selector, namespaces := labelsAt(node, "spec.selector.matchLabels").AsSelector(), nodesAt(node, "spec.namespaceSelector.matchNames")
	if len(namespaces) == 0 {
		namespaces = []*yaml.Node{{Value: o.Namespace}}
	}
	for _, endpoint := range nodesAt(node, "spec.endpoints", "spec.podMetricsEndpoints") {
		for _, namespace := range namespaces {
			b := lint.Backend{Location: o.locate(endpoint.Line), Code: lint.ScrapeDenied, Namespace: namespace.Value, Services: selector, Port: portAt(endpoint, "port", "portNumber")}
			if o.Kind == "PodMonitor" {
				b.Services, b.Pods = nil, selector
			}
			if textAt(endpoint, "port", "portNumber") != "" {
				all = append(all, b)
			}
		}
	}
	return all
}

// annotatedPorts returns the port that the annotations of a Service or a pod template ask Prometheus to scrape.
func (o lintObject) annotatedPorts() []lint.Backend {
	annotations, pods := "spec.template.metadata.annotations", "spec.template.metadata.labels"
	if o.Kind == "Service" {
		annotations, pods = "metadata.annotations", "spec.selector"
	}
	values, selector := labelsAt(o.at.node, annotations), labelsAt(o.at.node, pods)
	n, err := strconv.ParseUint(values["prometheus.io/port"], 10, 16)
	if err != nil || values["prometheus.io/scrape"] != "true" || len(selector) == 0 {
		return nil
	}
	return []lint.Backend{{
		Location: o.locate(lineOf(o.at.node, annotations+".prometheus.io/port")), Code: lint.ScrapeDenied, Namespace: o.Namespace,
		Pods: selector.AsSelector(), Port: policy.Port{Protocol: identity.TCP, First: uint16(n), Last: uint16(n)},
	}}
}

// offeredPorts returns the ports that a Service has for scrapers, or on a load balancer.
func (o lintObject) offeredPorts() (all []lint.Backend) {
	if o.Kind != "Service" {
		return nil
	}
	for _, port := range nodesAt(o.at.node, "spec.ports") {
		b := lint.Backend{Location: o.locate(port.Line), Code: lint.RouteDenied, Namespace: o.Namespace, Service: o.Name, Port: portAt(port, "port")}
		if strings.Contains(textAt(port, "name"), "metrics") {
			b.Code = lint.ScrapeDenied
		} else {
			b.IsLoadBalancer = textAt(o.at.node, "spec.type") == "LoadBalancer"
		}
		if b.Code == lint.ScrapeDenied || b.IsLoadBalancer {
			all = append(all, b)
		}
	}
	return all
}
