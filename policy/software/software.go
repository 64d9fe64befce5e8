// Package software recognizes ingress controllers, metrics scrapers, Konnectivity and NodeLocal DNSCache by their pods'
// labels.
//
// No API object links a route or a monitor to the pods that act on it, so these tables are guesses. They hold the
// labels that each program's own chart or operator sets, and the words that only suggest a program. Both match whole
// words.
package software

import (
	"slices"
	"strings"
)

// program is an ingress controller or a scraper, or a group of words that suggest one.
type program struct {
	// applications are the values of the name label that identify the program's pods.
	applications []string
	// words only suggest the program, in any name or label. Each is a regular expression for whole words in lower case,
	// in which a leading * matches any prefix.
	words []string
	// isDedicated means that a pod with one of the words does nothing else. An nginx pod, for example, may be a web
	// server.
	isDedicated bool

	class       string // a word in the names of an ingress controller's classes
	dialsPodIPs bool   // the ingress controller needs no DNS
	isCollector bool   // the scraper scrapes metrics only if it is configured to
}

var ingressControllers = []program{
	{class: "traefik", applications: []string{"traefik"}, words: []string{"traefik"}, isDedicated: true, dialsPodIPs: true},
	{class: "nginx", applications: []string{"ingress-nginx", "nginx-ingress", "nginx-ingress-controller"}, words: []string{"*nginx"}, dialsPodIPs: true},
	{class: "haproxy", applications: []string{"haproxy-ingress", "kubernetes-ingress"}, dialsPodIPs: true},
	{class: "kong", applications: []string{"kong"}, words: []string{"kong"}},
	{class: "apisix", applications: []string{"apisix"}, words: []string{"apisix"}},
	{class: "istio", applications: []string{"istio-ingressgateway", "istio-ingress"}, words: []string{"istio"}},
	{words: []string{"ingress", "ingresscontroller", "ingressgateway"}, isDedicated: true},
	{words: []string{"*gateway", "*proxy", "envoy", "*contour", "caddy", "cloudflared?", "tailscale", "kube system"}},
}

var scrapers = []program{
	{applications: []string{"prometheus", "prometheus-agent"}, words: []string{"*prometheus"}, isDedicated: true},
	{applications: []string{"vmagent"}, words: []string{"victoria", "victoriametrics"}},
	{applications: []string{"alloy", "alloy-metrics", "grafana-agent"}, words: []string{"alloy"}, isCollector: true},
	{applications: []string{"opentelemetry-collector"}, words: []string{"otel", "otelcol"}, isCollector: true},
	{applications: []string{"telegraf"}, words: []string{"telegraf"}, isCollector: true},
	{words: []string{"monitoring", "observability"}, isDedicated: true},
	{words: []string{"prom", "promxy", "monitor", "observe", "scrape", "scraper", "*collector", "*agent", "datadog"}},
}

// Words holds the patterns for the names and labels that suggest a job. A leading * matches any prefix.
type Words struct {
	Possible  []string // the pod may have the job
	Dedicated []string // the pod has no other job; a subset of Possible
}

// IngressControllerWords returns the words that suggest a proxy for routes.
func IngressControllerWords() Words { return wordsOf(ingressControllers) }

// ScraperWords returns the words that suggest a scraper of metrics.
func ScraperWords() Words { return wordsOf(scrapers) }

func wordsOf(programs []program) (all Words) {
	for _, p := range programs {
		all.Possible = append(all.Possible, p.words...)
		if p.isDedicated {
			all.Dedicated = append(all.Dedicated, p.words...)
		}
	}
	return all
}

// gatewayLabels returns the labels that have the name of a Gateway on the pods that were created for it.
func gatewayLabels() []string {
	return []string{"gateway.networking.k8s.io/gateway-name", "gateway.envoyproxy.io/owning-gateway-name"}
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
	return slices.ContainsFunc(ingressControllers, func(p program) bool {
		hasClass := class == "" || HasWord(class, p.class)
		return hasClass && isApplication(labels, p.applications...)
	})
}

// IsIngressController reports whether a pod is a proxy for routes of any class.
func IsIngressController(labels map[string]string) bool { return ServesClass(labels, "") }

// IsScraper reports whether a pod's main job is to scrape metrics.
func IsScraper(labels map[string]string) bool {
	return slices.ContainsFunc(scrapers, func(p program) bool { return !p.isCollector && isApplication(labels, p.applications...) })
}

// MayScrape reports whether a pod is a scraper, or a collector that can be configured as one.
func MayScrape(labels map[string]string) bool {
	return slices.ContainsFunc(scrapers, func(p program) bool { return isApplication(labels, p.applications...) })
}

// IsKonnectivityAgent reports whether a pod can relay the API server's connections into the cluster. The agents in
// other namespaces belong to hosted control planes. No API object shows whether the API server uses the agents.
func IsKonnectivityAgent(namespace string, labels map[string]string) bool {
	return namespace == "kube-system" && isApplication(labels, "konnectivity-agent")
}

// IsDNSCache reports whether a hostNetwork pod is NodeLocal DNSCache.
func IsDNSCache(labels map[string]string) bool {
	return isApplication(labels, "node-local-dns", "nodelocaldns")
}

// DialsPodIPs reports whether a pod gets its servers' IPs from the API server, and so needs no DNS to reach them. The
// other proxies find their control plane or database by name.
func DialsPodIPs(labels map[string]string) bool {
	return IsScraper(labels) || slices.ContainsFunc(ingressControllers, func(p program) bool { return p.dialsPodIPs && ServesClass(labels, p.class) })
}
