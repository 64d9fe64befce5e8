// Package software recognizes ingress controllers, metrics scrapers and Konnectivity by the labels of their pods.
//
// No API object links a route or a monitor to the pods that act on it, so these tables are guesses. They hold the labels
// that each program's own chart or operator sets, and they match whole words.
package software

import (
	"slices"
	"strings"
)

// controllerClasses maps the application name of a proxy that serves routes to a word in the names of its classes.
func controllerClasses() [][2]string {
	return [][2]string{
		{"traefik", "traefik"}, {"ingress-nginx", "nginx"}, {"nginx-ingress", "nginx"}, {"nginx-ingress-controller", "nginx"},
		{"haproxy-ingress", "haproxy"}, {"kubernetes-ingress", "haproxy"}, {"kong", "kong"}, {"apisix", "apisix"},
		{"istio-ingressgateway", "istio"}, {"istio-ingress", "istio"},
	}
}

// gatewayLabels returns the labels that have the name of a Gateway on the pods that were created for it.
func gatewayLabels() []string {
	return []string{"gateway.networking.k8s.io/gateway-name", "gateway.envoyproxy.io/owning-gateway-name"}
}

func scraperNames() []string { return []string{"prometheus", "prometheus-agent", "vmagent"} }

// collectorNames returns the programs that scrape metrics only if they are configured to.
func collectorNames() []string {
	return []string{"alloy", "alloy-metrics", "grafana-agent", "opentelemetry-collector", "telegraf"}
}

// auxiliaryComponents returns the components that share the application name of a controller or a scraper.
func auxiliaryComponents() []string {
	return []string{"admission-webhook", "default-backend", "alertmanager", "node-exporter", "pushgateway", "kube-state-metrics"}
}

// isApplication reports whether a pod runs one of the named programs. A release or a distribution may prefix the name.
func isApplication(labels map[string]string, names ...string) bool {
	for _, key := range []string{"app.kubernetes.io/component", "component"} {
		if slices.Contains(auxiliaryComponents(), labels[key]) {
			return false
		}
	}
	for _, key := range []string{"app.kubernetes.io/name", "app", "k8s-app"} {
		if slices.ContainsFunc(names, func(name string) bool { return strings.HasSuffix("-"+labels[key], "-"+name) }) {
			return true
		}
	}
	return false
}

// HasWord reports whether a name contains one of the words between punctuation.
func HasWord(name string, words ...string) bool {
	parts := strings.FieldsFunc(name, func(r rune) bool { return strings.ContainsRune("-./", r) })
	return slices.ContainsFunc(parts, func(part string) bool { return slices.Contains(words, part) })
}

// ServesClass reports whether a pod is a proxy for the routes of a class. The class is the name of an IngressClass, of
// its controller or of a Gateway. An empty class matches every proxy.
func ServesClass(labels map[string]string, class string) bool {
	for _, key := range gatewayLabels() {
		if gateway := labels[key]; gateway != "" {
			return class == "" || class == gateway
		}
	}
	return slices.ContainsFunc(controllerClasses(), func(entry [2]string) bool {
		return isApplication(labels, entry[0]) && (class == "" || HasWord(class, entry[1]))
	})
}

// IsIngressController reports whether a pod is a proxy for routes of any class.
func IsIngressController(labels map[string]string) bool { return ServesClass(labels, "") }

// IsScraper reports whether a pod's main job is to scrape metrics.
func IsScraper(labels map[string]string) bool { return isApplication(labels, scraperNames()...) }

// MayScrape reports whether a pod is a scraper, or a collector that can be configured as one.
func MayScrape(labels map[string]string) bool {
	return IsScraper(labels) || isApplication(labels, collectorNames()...)
}

// IsKonnectivityAgent reports whether a pod can relay the API server's connections into the cluster. The agents in
// other namespaces belong to hosted control planes. No API object shows whether the API server uses the agents.
func IsKonnectivityAgent(namespace string, labels map[string]string) bool {
	return namespace == "kube-system" && isApplication(labels, "konnectivity-agent")
}

// DialsPodIPs reports whether a pod gets its servers' IPs from the API server, and so needs no DNS to reach them. The
// other proxies find their control plane or database by name.
func DialsPodIPs(labels map[string]string) bool {
	return IsScraper(labels) || slices.ContainsFunc([]string{"traefik", "nginx", "haproxy"}, func(class string) bool { return ServesClass(labels, class) })
}
