package cli

import (
	"fmt"
	"strings"
	"testing"

	"github.com/kithnet/kith/policy/lint"
)

// nodeManifests returns Nodes with the IPs 192.168.0.1 and following.
func nodeManifests(count int) (text string) {
	for n := 1; n <= count; n++ {
		text += fmt.Sprintf("---\n{apiVersion: v1, kind: Node, metadata: {name: n%d}, spec: {podCIDRs: [10.244.%[1]d.0/24, 'fd00:244:0:%[1]d::/64']}, "+
			"status: {addresses: [{type: InternalIP, address: 192.168.0.%[1]d}, {type: InternalIP, address: 'fd00:168::%[1]d'}]}}\n", n)
	}
	return text
}

func lintCasesWithAddOns() []lintCase {
	addOn := func(name string) string {
		return strings.Replace(lintApp(name, ""), "namespace: shop", "namespace: infra", 1)
	}
	egress := func(name, app string) string {
		return lintPolicy("infra/"+name, "podSelector: {matchLabels: {app: "+name+"}}, policyTypes: [Egress], egress: [{to: "+
			"[{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: shop}}, podSelector: {matchLabels: {app: "+app+"}}}]}]")
	}
	ingress := func(class string) string {
		return lintObject("networking.k8s.io/v1", "Ingress", "site", "spec: {ingressClassName: '"+class+"', defaultBackend: {service: {name: api, port: {name: http}}}}")
	}
	balancer := func(more string) string {
		return lintObject("v1", "Service", "lb", "spec: {type: LoadBalancer, selector: {app: api}, ports: [{port: 80, targetPort: main}], "+more+"}")
	}
	admit := func(blocks ...string) string {
		return lintAPIIngress("{from: [{ipBlock: {cidr: " + strings.Join(blocks, "}}, {ipBlock: {cidr: ") + "}}]}")
	}
	const nodes, partners, ranges = "192.168.0.0/24", "198.51.100.0/24", "loadBalancerSourceRanges: [198.51.100.0/24]"
	web, two := lintApp("web", ""), nodeManifests(2)
	traefik, prometheus := web+addOn("traefik")+egress("traefik", "web"), web+addOn("prometheus")+egress("prometheus", "web")
	monitor := lintObject("monitoring.coreos.com/v1", "PodMonitor", "m", "spec: {selector: {matchLabels: {app: api}}, podMetricsEndpoints: [{port: main}]}")
	class := lintObject("networking.k8s.io/v1", "IngressClass", "public", "spec: {controller: traefik.io/ingress-controller}")
	metricsPort := lintObject("v1", "Service", "m", "spec: {selector: {app: api}, ports: [{name: metrics, port: 8080}]}")
	annotated := lintObject("v1", "Service", "shop/m, annotations: {prometheus.io/scrape: 'true', prometheus.io/port: '8080'}", "spec: {selector: {app: api}}")
	confined := lintPolicy("infra/own", "podSelector: {}, policyTypes: [Egress], egress: [{to: [{podSelector: {}}]}]")
	return []lintCase{
		{"scraper of one team", addOn("prometheus") + confined + annotated, ""},
		{"controller that has a database", web + addOn("kong") + egress("kong", "web"), lint.DNSDenied},
		{"controller without DNS", traefik, ""},
		{"scraper without DNS", prometheus, ""},
		{"controller's egress", traefik + ingress("traefik"), lint.RouteDenied},
		{"controller's egress and backend's ingress", traefik + ingress("") + lintAPIIngress(""), lint.RouteDenied},
		{"controller by its IngressClass", traefik + class + ingress("public"), lint.RouteDenied},
		{"controller by its policy", web + egress("traefik", "web") + ingress("traefik"), lint.RouteDenied},
		{"controller with a rule", addOn("traefik") + egress("traefik", "api") + ingress("traefik"), ""},
		{"controller of another class", traefik + ingress("alb"), ""},
		{"second controller", traefik + addOn("ingress-nginx") + ingress(""), ""},
		{"scraper's egress", prometheus + monitor, lint.ScrapeDenied},
		{"scraper beside a collector", prometheus + addOn("alloy") + monitor, ""},
		{"scraper and a port that is only named for metrics", prometheus + metricsPort, ""},

		{"only nodes", two + balancer("") + admit(nodes), lint.DependsOnNode},
		{"only clients", two + balancer("") + admit(partners), lint.DependsOnNode},
		{"only one node", two + balancer(ranges) + admit("192.168.0.1/32", partners), lint.DependsOnNode},
		{"only nodes over IPv6", two + balancer("") + admit("0.0.0.0/0", "'fd00:168::/64'"), lint.DependsOnNode},
		{"only clients, without Nodes", balancer("") + admit(partners), lint.DependsOnNode},
		{"only source ranges, without Nodes", balancer(ranges) + admit(partners), lint.DependsOnNode},
		{"nodes and source ranges", two + balancer(ranges) + admit(nodes, partners), ""},
		{"nodes and source ranges, without Nodes", balancer(ranges) + admit(nodes, partners), ""},
		{"all but a large pod range", two + balancer("") + admit("0.0.0.0/0, except: [10.240.0.0/12]"), ""},
		{"all but the pod range, without Nodes", balancer("") + admit("0.0.0.0/0, except: [10.42.0.0/16]"), ""},
		{"only clients with Local", two + balancer("externalTrafficPolicy: Local") + admit(partners), ""},
		{"only clients on a single node", nodeManifests(1) + balancer("") + admit(partners), ""},
	}
}

func TestLintNamesTheControllerThatABackendDenies(t *testing.T) {
	traefik := strings.Replace(lintApp("traefik", ""), "namespace: shop", "namespace: infra", 1)
	lintWith := func(controller, class, rule string) string {
		route := lintObject("networking.k8s.io/v1", "Ingress", "site", "spec: {ingressClassName: '"+class+"', defaultBackend: {service: {name: api, port: {name: http}}}}")
		return "policy lint -f " + lintFile(t, "all.yaml", lintServer()+controller+route+lintAPIIngress(rule))
	}
	const advice, unknown = "which the input does not show", "although it denies infra/traefik: Ingress shop/site"
	checkOutput(t, lintWith(traefik, "traefik", ""), exitDifferent, "app: traefik", "!"+advice, "!"+unknown)
	checkOutput(t, lintWith(traefik, "", ""), exitDifferent, advice)
	checkOutput(t, lintWith(strings.Replace(traefik, "containers:", "hostNetwork: true, containers:", 1), "traefik", ""), exitDifferent, advice)

	const namespace = "{from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: %s}}}]}"
	checkOutput(t, lintWith(traefik, "traefik", fmt.Sprintf(namespace, "batch")), exitReady, unknown)
	checkOutput(t, lintWith(traefik, "traefik", fmt.Sprintf(namespace, "infra")), exitReady, "!"+unknown)
}

func TestLintNamesTheControllerOfTheDefaultClass(t *testing.T) {
	traefik := strings.Replace(lintApp("traefik", ""), "namespace: shop", "namespace: infra", 1)
	class := lintObject("networking.k8s.io/v1", "IngressClass", "infra/main, annotations: {ingressclass.kubernetes.io/is-default-class: 'true'}",
		"spec: {controller: traefik.io/ingress-controller}")
	route := lintObject("networking.k8s.io/v1", "Ingress", "site", "spec: {defaultBackend: {service: {name: api, port: {name: http}}}}")
	all := lintFile(t, "all.yaml", lintServer()+traefik+class+route+lintAPIIngress(""))
	checkOutput(t, "policy lint -f "+all, exitDifferent, "app: traefik", "!which the input does not show")
}

func TestLintNamesAGatewayOnlyIfTheRouteHasNoOther(t *testing.T) {
	gateway := lintObject("v1", "Pod", "infra/lan, labels: {gateway.networking.k8s.io/gateway-name: lan}", "spec: {containers: [{name: c}]}")
	lintWith := func(parents string) string {
		route := lintObject("gateway.networking.k8s.io/v1", "HTTPRoute", "site", "spec: {parentRefs: ["+parents+"], rules: [{backendRefs: [{name: api, port: 80}]}]}")
		return "policy lint -f " + lintFile(t, "all.yaml", lintServer()+gateway+route+lintAPIIngress(""))
	}
	checkOutput(t, lintWith("{name: lan, sectionName: http}, {name: lan, sectionName: https}"), exitDifferent, "gateway-name: lan")
	checkOutput(t, lintWith("{name: lan}, {name: public}"), exitDifferent, "which the input does not show", "!gateway-name: lan")
}
