package manifest

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/lint"
)

// backends returns the declared backends that lint can check.
func (o lintObject) backends(group string) []lint.BackendRef {
	return slices.DeleteFunc(o.declaredBackends(group), func(b lint.BackendRef) bool { return b.IsSkipped })
}

// declaredBackends returns the ports to which the object sends a controller, the API server or a scraper.
func (o lintObject) declaredBackends(group string) (all []lint.BackendRef) {
	code, refs := lint.RouteDenied, []*yaml.Node(nil)
	switch node := o.at.node; group {
	case "networking.k8s.io":
		refs = nodesAt(node, "spec.defaultBackend.service", "spec.rules.http.paths.backend.service", "spec.defaultBackend.resource", "spec.rules.http.paths.backend.resource")
	case "gateway.networking.k8s.io":
		refs = gatewayBackendRefs(node)
	case "traefik.io", "traefik.containo.us":
		refs = nodesAt(node, "spec.routes.services")
	case "admissionregistration.k8s.io", "apiregistration.k8s.io":
		code, refs = lint.WebhookDenied, nodesAt(node, "webhooks.clientConfig.service", "spec.service")
	case "apiextensions.k8s.io":
		if needsConversion := len(nodesAt(node, "spec.versions")) > 1; needsConversion {
			code, refs = lint.WebhookDenied, nodesAt(node, "spec.conversion.webhook.clientConfig.service")
		}
	case "networking.istio.io":
		return o.gatewayDestinations()
	case "monitoring.coreos.com":
		return o.monitoredPorts()
	default:
		return slices.Concat(o.annotatedPorts(), o.exposedPorts(), o.unreadBackends())
	}
	gateways, isForMesh := o.parentGateways()
	for _, ref := range refs {
		b := lint.BackendRef{Location: o.locate(ref.Line), DenialCode: code, Namespace: cmp.Or(textAt(ref, "namespace"), o.Namespace), Service: textAt(ref, "name")}
		b.Class = o.routeClass(group, gateways)
		b.HasOtherGateways = slices.ContainsFunc(gateways, func(name string) bool { return name != b.Class })
		b.IsForTraefik = strings.HasPrefix(cmp.Or(textAt(o.at.node, "spec.ingressClassName"), group), "traefik")
		if b.Port = portAt(ref, "port.number", "port.name", "port"); code == lint.WebhookDenied {
			b.Port.First = cmp.Or(b.Port.First, 443)
		} else if strings.Contains(o.Kind, "UDP") {
			b.Port.Protocol = identity.UDP
		}
		if b.IsSkipped = isForMesh; cmp.Or(textAt(ref, "kind"), "Service") != "Service" {
			b.IsSkipped, b.Service = true, ""
		}
		isInsideTraefik := strings.HasSuffix(textAt(ref, "name"), "@internal")
		if textAt(ref, "weight") != "0" && !isInsideTraefik {
			all = append(all, b)
		}
	}
	return all
}

// gatewayBackendRefs returns the backends of a Gateway API route, including those of the filters that get requests.
func gatewayBackendRefs(route *yaml.Node) []*yaml.Node {
	refs := nodesAt(route, "spec.rules.backendRefs")
	for _, owner := range slices.Concat(nodesAt(route, "spec.rules"), refs) {
		for _, filter := range nodesAt(owner, "filters.requestMirror", "filters.externalAuth") {
			if textAt(owner, "weight") != "0" && textAt(filter, "percent", "fraction.numerator") != "0" {
				refs = append(refs, nodesAt(filter, "backendRef")...)
			}
		}
	}
	return refs
}

// parentGateways returns the names of a route's Gateways. A route whose only parents are Services is for a mesh: its
// clients are those of the Services, and no controller connects to its backends.
func (o lintObject) parentGateways() (names []string, isForMesh bool) {
	parents := nodesAt(o.at.node, "spec.parentRefs")
	for _, parent := range parents {
		if kind := textAt(parent, "kind"); kind != "Service" && kind != "ServiceEntry" {
			names = append(names, textAt(parent, "name"))
		}
	}
	return names, len(parents) > 0 && len(names) == 0
}

// routeClass returns lint.BackendRef.Class for a route.
func (o lintObject) routeClass(group string, gateways []string) string {
	switch node := o.at.node; {
	case group == "networking.k8s.io":
		return cmp.Or(textAt(node, "spec.ingressClassName"), labelsAt(node, "metadata.annotations")["kubernetes.io/ingress.class"])
	case len(gateways) > 0:
		return cmp.Or(gateways[0], group)
	}
	return group
}

// unreadBackends returns a skipped backend for a route or monitor whose fields lint does not know.
func (o lintObject) unreadBackends() []lint.BackendRef {
	for suffix, code := range lint.UnreadBackendKinds() {
		if strings.HasSuffix(o.Kind, suffix) {
			return []lint.BackendRef{{Location: o.locate(o.at.node.Line), DenialCode: code, Namespace: o.Namespace, IsSkipped: true}}
		}
	}
	return nil
}

// gatewayDestinations returns the Services to which a VirtualService sends traffic. Only that of a gateway is checked.
func (o lintObject) gatewayDestinations() (all []lint.BackendRef) {
	for _, rule := range nodesAt(o.at.node, "spec.http", "spec.tls", "spec.tcp") {
		gateways := nodesAt(rule, "match.gateways")
		if len(gateways) == 0 {
			gateways = nodesAt(o.at.node, "spec.gateways")
		}
		isForMesh := hasOnly(gateways, "mesh")
		routes := nodesAt(rule, "route")
		for _, route := range routes {
			host, _, _ := strings.Cut(textAt(route, "destination.host")+".", ".svc.")
			name, namespace, _ := strings.Cut(strings.TrimSuffix(host, "."), ".")
			if len(routes) == 1 || cmp.Or(textAt(route, "weight"), "0") != "0" {
				all = append(all, lint.BackendRef{
					Location: o.locate(route.Line), DenialCode: lint.RouteDenied, Namespace: cmp.Or(namespace, o.Namespace),
					Class: "istio", Service: name, Port: portAt(route, "destination.port.number"), IsSkipped: isForMesh,
				})
			}
		}
	}
	return all
}

// monitoredPorts returns the targets of an object of the Prometheus operator.
func (o lintObject) monitoredPorts() (all []lint.BackendRef) {
	node := o.at.node
	if o.Kind == "Probe" || o.Kind == "ScrapeConfig" {
		return []lint.BackendRef{{Location: o.locate(node.Line), DenialCode: lint.ScrapeDenied, IsSkipped: true}}
	}
	selector, isValid := selectorOf(conditionsAt(node, "spec.selector"))
	namespaces := nodesAt(node, "spec.namespaceSelector.matchNames")
	isEverywhere := isYAML11True(textAt(node, "spec.namespaceSelector.any"))
	if isEverywhere {
		namespaces = []*yaml.Node{{}}
	} else if len(namespaces) == 0 {
		namespaces = []*yaml.Node{{Value: o.Namespace}}
	}
	isBroad := isEverywhere || len(nodesAt(node, "spec.selector.matchExpressions")) > 0
	for _, endpoint := range nodesAt(node, "spec.endpoints", "spec.podMetricsEndpoints") {
		b := lint.BackendRef{Location: o.locate(endpoint.Line), DenialCode: lint.ScrapeDenied, Services: selector, Port: portAt(endpoint, "port", "portNumber", "targetPort")}
		if b.IsContainerPort = textAt(endpoint, "port") == ""; o.Kind == "PodMonitor" {
			b.Services, b.Pods = nil, selector
		}
		// Relabeling can redirect a scrape, or choose the real targets among those of a broad selector.
		isRedirected := hasAny(nodesAt(endpoint, "relabelings.targetLabel"), "__address__")
		isFiltered := isBroad && hasAny(nodesAt(endpoint, "relabelings.action"), "keep", "drop", "keepequal", "dropequal")
		hasPort := b.Port.Name != "" || b.Port.First != 0
		b.IsSkipped = !isValid || !hasPort || isRedirected || isFiltered
		for _, namespace := range namespaces {
			b.Namespace = namespace.Value
			all = append(all, b)
		}
	}
	return all
}

// hasAny reports whether a node has one of the lowercase values, in either case.
func hasAny(nodes []*yaml.Node, values ...string) bool {
	return slices.ContainsFunc(nodes, func(node *yaml.Node) bool { return slices.Contains(values, strings.ToLower(node.Value)) })
}

// annotatedPorts returns the port that the annotations of a Service or a pod template ask Prometheus to scrape.
func (o lintObject) annotatedPorts() []lint.BackendRef {
	annotations, pods := "spec.template.metadata.annotations", "spec.template.metadata.labels"
	if o.Kind == "Service" {
		annotations, pods = "metadata.annotations", "spec.selector"
	}
	values, selector := labelsAt(o.at.node, annotations), labelsAt(o.at.node, pods)
	n, err := strconv.ParseUint(values["prometheus.io/port"], 10, 16)
	if values["prometheus.io/scrape"] != "true" || len(selector) == 0 {
		return nil
	}
	return []lint.BackendRef{{
		Location: o.locate(lineOf(o.at.node, annotations+".prometheus.io/port")), DenialCode: lint.ScrapeDenied, Namespace: o.Namespace,
		Pods: selector.AsSelector(), Port: policy.Port{Protocol: identity.TCP, First: uint16(n), Last: uint16(n)}, IsSkipped: err != nil,
	}}
}

// exposedPorts returns the ports that a Service has for scrapers, or on a load balancer.
func (o lintObject) exposedPorts() (all []lint.BackendRef) {
	if o.Kind != "Service" {
		return nil
	}
	for _, port := range nodesAt(o.at.node, "spec.ports") {
		b := lint.BackendRef{Location: o.locate(port.Line), DenialCode: lint.RouteDenied, Namespace: o.Namespace, Service: o.Name, Port: portAt(port, "port")}
		if strings.Contains(textAt(port, "name"), "metrics") {
			b.DenialCode = lint.ScrapeDenied
		} else {
			b.IsLoadBalancer = textAt(o.at.node, "spec.type") == "LoadBalancer"
		}
		if b.DenialCode == lint.ScrapeDenied || b.IsLoadBalancer {
			all = append(all, b)
		}
	}
	return all
}
