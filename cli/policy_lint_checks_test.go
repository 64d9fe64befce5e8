package cli

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/policy/lint"
)

// lintObject returns a manifest of one line. The namespace is shop, unless name has one.
func lintObject(apiVersion, kind, name, rest string) string {
	namespace, local, ok := strings.Cut(name, "/")
	if !ok {
		namespace, local = "shop", name
	}
	return fmt.Sprintf("---\n{apiVersion: %s, kind: %s, metadata: {namespace: %s, name: %s}, %s}\n", apiVersion, kind, namespace, local, rest)
}

func lintApp(name, container string) string {
	return lintObject("apps/v1", "Deployment", name, "spec: {template: {metadata: {labels: {app: "+name+"}}, spec: {serviceAccountName: "+name+", containers: [{name: c, "+container+"}]}}}")
}

func lintPolicy(name, spec string) string {
	return lintObject("networking.k8s.io/v1", "NetworkPolicy", name, "spec: {"+spec+"}")
}

func lintAPIIngress(rules string) string {
	return lintPolicy("api", "podSelector: {matchLabels: {app: api}}, ingress: ["+rules+"]")
}

func lintWebEgress(rules string) string {
	return lintPolicy("web", "podSelector: {matchLabels: {app: web}}, policyTypes: [Egress], egress: ["+rules+"]")
}

func lintClient(url string) string { return lintApp("web", "env: [{name: API_URL, value: '"+url+"'}]") }

func lintServer() string {
	return lintApp("api", "ports: [{name: main, containerPort: 8080}]") +
		lintObject("v1", "Service", "api", "spec: {clusterIP: 10.96.0.7, selector: {app: api}, ports: [{name: http, port: 80, targetPort: main}]}")
}

func lintAdminPolicy(name, action string) string {
	return lintObject("policy.networking.k8s.io/v1alpha2", "ClusterNetworkPolicy", name,
		"spec: {tier: Admin, priority: 1, subject: {namespaces: {}}, ingress: [{action: "+action+", from: [{namespaces: {}}]}]}")
}

func lintQuorum(replicas string) string {
	set := strings.NewReplacer("Deployment", "StatefulSet", "{template", "{replicas: "+replicas+", template").Replace(lintClient("web-0.web:7000,web-1.web:7000"))
	return set + lintObject("v1", "Service", "web", "spec: {clusterIP: None, selector: {app: web}, ports: [{port: 7000}]}")
}

func lintVirtualService(gateway, destination string) string {
	return lintObject("networking.istio.io/v1", "VirtualService", "v", "spec: {gateways: ["+gateway+"], http: [{route: [{destination: {"+destination+"}}]}]}")
}

type lintCase struct {
	name, input string // the input is added to lintServer
	want        lint.Code
}

func lintCases() []lintCase {
	const web, api, dns = "podSelector: {matchLabels: {app: web}}", "podSelector: {matchLabels: {app: api}}", "{ports: [{port: 53, protocol: UDP}]},"
	const edge = "namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: edge}}"
	in, out := lintAPIIngress, lintWebEgress
	client, idle, closed := lintClient("http://api"), lintApp("web", ""), lintPolicy("closed", "podSelector: {}")
	config, reads := lintObject("v1", "ConfigMap", "c", "data: {API_HOST: api}"), "envFrom: [{configMapRef: {name: c}}]"
	chart := lintObject("helm.toolkit.fluxcd.io/v2", "HelmRelease", "db", "spec: {chart: {}}")
	ingress := lintObject("networking.k8s.io/v1", "Ingress", "i", "spec: {defaultBackend: {service: {name: api, port: {name: http}}}}")
	role := lintObject("rbac.authorization.k8s.io/v1", "RoleBinding", "r", "roleRef: {name: view}, subjects: [{kind: ServiceAccount, name: web}]")
	webhook := lintObject("admissionregistration.k8s.io/v1", "ValidatingWebhookConfiguration", "w", "webhooks: [{clientConfig: {service: {namespace: shop, name: api, port: 80}}}]")
	oneSided := in("{from: [{"+edge+"}]}") + lintPolicy("edge/closed", "podSelector: {}, egress: ["+dns+"]")
	apiPeer := "{podSelector: {matchLabels: {kith.network/peer: api-server}}}"
	namespace := lintObject("v1", "Namespace", "shop", "")
	const readsKey = "env: [{name: A, valueFrom: {configMapKeyRef: {name: c, key: API_HOST}}}]"
	neighbors := in("{from: [{podSelector: {}}]}")
	metrics := lintObject("v1", "Service", "m", "spec: {selector: {app: api}, ports: [{name: metrics, port: 9090}]}")
	operator := lintObject("postgresql.cnpg.io/v1", "Cluster", "db", "")
	appGateway := strings.NewReplacer(": api", ": api-gateway", "name: i}", "name: g}", "0.7", "0.8").Replace(lintServer() + ingress)
	return []lintCase{
		{"address denied at both ends", client + closed + out(dns), lint.AddressDenied},
		{"address in arguments", lintApp("web", "args: [--host, api.shop]") + closed, lint.AddressDenied},
		{"address with an unknown YAML tag", lintApp("web", "env: [{name: A, value: !!string True}, {name: HOST, value: !!string api}]") + closed, lint.AddressDenied},
		{"address in a ConfigMap", lintApp("web", reads) + config + closed, lint.AddressDenied},
		{"shared ConfigMap with one client", lintApp("web", reads) + lintApp("job", reads) + config + in("{from: [{"+web+"}]}"), ""},
		{"address and a one-sided rule", client + closed + out(dns+"{to: [{"+api+"}]}"), lint.AddressDenied},
		{"address denied by an Admin rule", client + lintAdminPolicy("a", "Deny"), lint.AddressDenied},
		{"two addresses denied by an Admin rule", lintClient("api:80,api.shop:80") + lintAdminPolicy("a", "Deny"), lint.AddressDenied},
		{"overridden variable", lintApp("web", reads+", env: [{name: API_HOST, value: localhost}]") + config + closed, ""},
		{"disabled feature", lintApp("web", "env: [{name: API_HOST, value: api}, {name: API_ENABLED, value: 'false'}]") + closed, ""},
		{"other replicas", lintQuorum("2") + closed, lint.AddressDenied},
		{"one pod behind the client's own headless Service", strings.NewReplacer("name: web}", "name: replica}", "app: web}", "app: web, role: replica}", "web-0.web:7000,web-1.web", "web-0.web").
			Replace(strings.Split(lintQuorum("1"), "\n---")[0]+"\n") + lintQuorum("1") + lintPolicy("p", "podSelector: {matchLabels: {role: replica}}, policyTypes: [Egress], egress: ["+dns+"]"), lint.AddressDenied},
		{"only replica", lintQuorum("1") + closed, ""},
		{"namespace named like a country", lintClient("redis.db:6379") + out(dns+"{to: [{"+strings.Replace(edge, "edge", "db", 1)+"}]}"), ""},
		{"outside name behind the cluster's proxy", lintClient("https://pay.shop.net") + out(dns+"{to: [{"+strings.Replace(edge, "edge", "traefik", 1)+"}]}"), ""},
		{"outside name for browsers", lintApp("web", reads) + out(dns) + lintObject("v1", "ConfigMap", "c", `data: {env.js: 'api="https://pay.shop.net"'}`), ""},
		{"address allowed by an Admin rule", client + closed + lintAdminPolicy("a", "Accept"), ""},
		{"block that may be the pod network", client + in("{from: [{ipBlock: {cidr: 10.42.0.0/16}}]}"), ""},
		{"unknown namespace labels", client + in("{from: [{namespaceSelector: {matchLabels: {team: a}}}]}"), ""},
		{"Cilium policy", client + closed + lintObject("cilium.io/v2", "CiliumNetworkPolicy", "c", "spec: {ingress: [{}]}"), ""},
		{"EgressFirewall", client + out(dns) + lintObject("k8s.ovn.org/v1", "EgressFirewall", "f", "spec: {egress: [{type: Allow}]}"), lint.AddressDenied},
		{"stored block with host bits", client + strings.Replace(in("{from: [{ipBlock: {cidr: 192.0.2.1/24}}]}"), "metadata: {", "metadata: {uid: u, resourceVersion: '7', ", 1), lint.AddressDenied},
		{"two clients of one port", lintApp("web", readsKey) + lintApp("job", readsKey) + config + closed, lint.AddressDenied},
		{"two servers behind one egress policy", lintClient("api:80,api-gateway:80") + appGateway + out(dns), lint.AddressDenied},
		{"server from a chart", lintClient("db.shop.svc:5432") + closed + chart, ""},
		{"no egress to another repository", lintClient("db.data.svc:5432") + out(dns), lint.AddressDenied},
		{"unknown target port", lintClient("db.edge.svc:5432") + out(dns+"{to: [{"+edge+"}], ports: [{port: 6432}]}"), ""},
		{"outside IP", lintClient("http://192.0.2.9:81") + out("{to: [{ipBlock: {cidr: 192.0.2.8/32}}]}"), lint.AddressDenied},
		{"outside name", lintClient("https://pay.shop.net") + out(dns), lint.AddressDenied},
		{"outside name that a block may have", lintClient("https://pay.shop.net") + out(dns+"{to: [{ipBlock: {cidr: 192.0.2.8/32}}]}"), ""},
		{"Service with outside endpoints", lintClient("http://gpu") + out(dns) + lintObject("v1", "Service", "gpu", "spec: {ports: [{port: 80}]}") +
			lintObject("v1", "Endpoints", "gpu", "subsets: [{addresses: [{ip: 192.0.2.9}], ports: [{port: 81}]}]"), lint.AddressDenied},
		{"Job with a copied environment", client + strings.NewReplacer("apps/", "batch/", "Deployment", "Job", "web", "job").Replace(client) + in("{from: [{"+web+"}]}"), ""},
		{"peer in any namespace", idle + lintPolicy("edge/closed", "podSelector: {}") + out("{to: [{namespaceSelector: {}, podSelector: {matchLabels: {k8s-app: kube-dns}}}]}"), ""},
		{"one-sided rule", oneSided, lint.OneSidedRule},
		{"own namespace by name", in("{from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: shop}}}]}") + lintPolicy("all", "podSelector: {}, egress: ["+dns+"]"), ""},
		{"other half that a chart may have", oneSided + strings.Replace(chart, "shop", "edge", 1), ""},
		{"other half for unknown pods", oneSided + lintPolicy("edge/p", "podSelector: {matchLabels: {a: b}}, egress: [{}]"), ""},
		{"egress rule of an operator's pods", operator + closed + out(dns+"{to: [{"+api+"}]}"), ""},
		{"egress rule for a server that is gone", idle + operator + closed + out(dns+"{to: [{podSelector: {matchLabels: {app: old}}}]}"), ""},
		{"ingress rule for an operator's pods", operator + out(dns) + in("{from: [{"+web+"}]}"), ""},
		{"undeclared port", idle + in("{from: [{"+web+"}], ports: [{port: 5432}]}"), lint.UndeclaredPort},
		{"undeclared port beside an open Service", neighbors + lintPolicy("p", api+", ingress: [{ports: [{port: 9090}]}]"), ""},
		{"undeclared port and an address", client + in("{from: [{"+web+"}], ports: [{port: 5432}]}"), lint.AddressDenied},
		{"port of a mesh's tunnel", in("{ports: [{port: 15008}]}"), ""},
		{"Service port at ingress", client + ingress + in("{ports: [{port: 80}]}"), lint.ServicePortInRule},
		{"Service port at egress", client + out(dns+"{to: [{"+api+"}], ports: [{port: 80}]}"), lint.ServicePortInRule},
		{"both ports", client + in("{ports: [{port: 80}, {port: 8080}]}"), ""},
		{"name of the Service's port", client + in("{ports: [{port: http}]}"), lint.UnknownPortName},
		{"port name for several workloads", lintApp("admin", "ports: [{containerPort: 81}]") + ingress + lintPolicy("p", "podSelector: {}, ingress: [{ports: [{port: https}]}]"), lint.UnknownPortName},
		{"port of an injected proxy", in("{ports: [{port: http-envoy-prom}]}"), ""},
		{"Ingress to a moved port", ingress + in("{from: [{"+edge+"}], ports: [{port: 3000}]}"), lint.RouteDenied},
		{"Ingress to a port for neighbors", idle + ingress + in("{from: [{podSelector: {}}]}"), lint.RouteDenied},
		{"controller as a neighbor", lintApp("traefik", "") + ingress + in("{from: [{podSelector: {}}]}"), ""},
		{"HTTPRoute", closed + lintObject("gateway.networking.k8s.io/v1", "HTTPRoute", "r", "spec: {rules: [{backendRefs: [{name: api, port: 80}]}]}"), lint.RouteDenied},
		{"application's gateway as a neighbor", appGateway + ingress + neighbors, lint.RouteDenied},
		{"VirtualService", idle + role + neighbors + lintVirtualService("edge/g", "host: api.shop.svc.cluster.local, port: {number: 80}"), lint.RouteDenied},
		{"VirtualService without a port", closed + lintVirtualService("g", "host: api"), lint.RouteDenied},
		{"VirtualService for sidecars", closed + lintVirtualService("mesh", "host: api"), ""},
		{"Istio gateway as a neighbor", lintApp("ingressgateway", "") + neighbors + lintVirtualService("g", "host: api"), ""},
		{"webhook beside a proxy", lintApp("envoy", "") + webhook + neighbors, lint.WebhookDenied},
		{"webhook with an injected label", webhook + closed + lintPolicy("p", "podSelector: {matchLabels: {service.istio.io/canonical-name: api}}, ingress: [{}]"), ""},
		{"webhook", webhook + closed, lint.WebhookDenied},
		{"webhook with the API server peer", webhook + in("{from: ["+apiPeer+"]}"), ""},
		{"scrape", closed + lintObject("monitoring.coreos.com/v1", "PodMonitor", "m", "spec: {podMetricsEndpoints: [{port: main}]}"), lint.ScrapeDenied},
		{"metrics port", closed + metrics, lint.ScrapeDenied},
		{"metrics for neighbors without a scraper", neighbors + metrics, ""},
		{"metrics for one client without a scraper", idle + in("{from: [{"+web+"}]}") + metrics, lint.ScrapeDenied},
		{"metrics for neighbors with a scraper", neighbors + metrics + lintObject("v1", "Namespace", "monitoring", ""), lint.ScrapeDenied},
		{"metrics port that no monitor has", closed + metrics + lintObject("monitoring.coreos.com/v1", "PodMonitor", "edge/m", "spec: {podMetricsEndpoints: [{port: main}]}"), ""},
		{"load balancer", lintApp("proxy", "") + in("{from: [{podSelector: {}}]}") + lintObject("v1", "Service", "b", "spec: {type: LoadBalancer, selector: {app: api}, ports: [{port: 8080}]}"), lint.RouteDenied},
		{"API server that may have port 443", idle + role + out("{ports: [{port: 443}]}"), ""},
		{"API server on port 6443", idle + role + out("{ports: [{port: 443}]}") + lintPolicy("p", api+", egress: [{ports: [{port: 6443}]}]"), lint.APIServerDenied},
		{"API server", idle + role + out(dns), lint.APIServerDenied},
		{"API server on OpenShift", idle + role + out("{to: [{"+strings.Replace(edge, "edge", "openshift-kube-apiserver", 1)+"}]}"), ""},
		{"API server peer", idle + role + out("{to: ["+apiPeer+"]}"), ""},
		{"API server's Service IP", idle + role + out("{to: [{ipBlock: {cidr: 10.43.0.1/32}}]}"), lint.ServiceIPInRule},
		{"Service IP", client + out(dns+"{to: [{ipBlock: {cidr: 10.96.0.7/32}}]}"), lint.ServiceIPInRule},
		{"no DNS", client + out("{to: [{"+api+"}]}"), lint.DNSDenied},
		{"no sign of names", idle + out(""), ""},
		{"DNS for chosen pods", idle + out(dns) + lintPolicy("p", "podSelector: {}, egress: [{to: [{"+edge+"}]}]"), ""},
		{"DNS cache", client + out("{to: [{"+api+"}]}, {to: [{ipBlock: {cidr: 169.254.20.10/32}}], ports: [{port: 53, protocol: UDP}]}"), ""},
		{"DNS cache on all ports", client + out("{to: [{"+api+"}, {ipBlock: {cidr: 169.254.20.10/32}}]}"), ""},
		{"DNS namespace on all ports", client + out("{to: [{"+api+"}, {"+strings.Replace(edge, "edge", "openshift-dns", 1)+"}]}"), ""},
		{"DNS rule that a chart may have", chart + out("{to: [{"+api+"}]}"), ""},
		{"unused peer", namespace + in("{from: [{"+web+"}]}"), ""},
		{"one wrong peer in two rules", namespace + lintApp("shop-web", "") + in("{from: [{"+web+"}]}, {from: [{"+web+"}]}"), lint.SelectorMatchesNone},
		{"label for future clients", namespace + in("{from: [{podSelector: {matchLabels: {api-client: 'true'}}}]}"), ""},
		{"label of another replica", namespace + lintQuorum("2") + in("{from: [{podSelector: {matchLabels: {statefulset.kubernetes.io/pod-name: web-1}}}]}"), ""},
		{"team named like its namespace", namespace + in("{from: [{namespaceSelector: {matchLabels: {team: shop}}}]}"), ""},
		{"peer in another namespace of the team", strings.Replace(namespace, "}", ", labels: {team: a}}", 1) + in("{from: [{namespaceSelector: {matchLabels: {team: a}}, "+web+"}]}"), ""},
		{"typo in a peer", client + in("{from: [{podSelector: {matchLabels: {app: wbe}}}]}"), lint.SelectorMatchesNone},
		{"peer that a chart may have", idle + chart + in("{from: [{podSelector: {matchLabels: {app: wbe}}}]}"), ""},
		{"missing namespace label", lintObject("v1", "Namespace", "edge", "") + in("{from: [{namespaceSelector: {matchLabels: {name: edge}}}]}"), lint.SelectorMatchesNone},
		{"omitted type", lintPolicy("p", api+", policyTypes: [Ingress], egress: [{}]"), lint.PolicyTypeMissing},
		{"null label", lintPolicy("p", "podSelector: {matchLabels: {app: null}}"), lint.LabelWithoutValue},
		{"misspelled key", in("{from: [{podSelector: {matchLabels: {kith.io/peer: api-server}}}]}"), lint.MisspelledPeerKey},
		{"equal priorities", lintAdminPolicy("a", "Deny") + lintAdminPolicy("b", "Accept"), lint.PriorityConflict},
	}
}

func lintNamespacePeer(name string) string {
	return "{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: " + name + "}}}"
}

func lintCasesWithMissingPods() []lintCase {
	const dns = "{ports: [{port: 53, protocol: UDP}]},"
	out, client, closed := lintWebEgress, lintClient("http://api"), lintPolicy("closed", "podSelector: {}")
	admits := func(namespace string) string { return lintAPIIngress("{from: [" + lintNamespacePeer(namespace) + "]}") }
	chart := func(values string) string {
		return lintObject("helm.toolkit.fluxcd.io/v2", "HelmRelease", "traefik/h", "spec: {chart: {}, values: {"+values+"}}")
	}
	cilium := func(rule string) string {
		return lintObject("cilium.io/v2", "CiliumNetworkPolicy", "c", "spec: {egress: [{"+rule+"}]}")
	}
	database := func(spec string) string {
		return lintObject("postgresql.cnpg.io/v1", "Cluster", "db", "spec: {"+spec+"}")
	}
	labeled := func(policy string) string {
		return strings.Replace(policy, "metadata: {", "metadata: {labels: {env: prod}, ", 1)
	}
	route := lintObject("networking.k8s.io/v1", "Ingress", "i", "spec: {ingressClassName: traefik, defaultBackend: {service: {name: api, port: {name: http}}}}")
	monitor := lintObject("monitoring.coreos.com/v1", "PodMonitor", "m", "spec: {podMetricsEndpoints: [{port: main}]}")
	confined := chart("") + admits("traefik") + lintPolicy("traefik/p", "podSelector: {}, egress: ["+dns+"{to: ["+lintNamespacePeer("blog")+"]}]")
	apiClient := lintApp("web", "") + lintObject("rbac.authorization.k8s.io/v1", "RoleBinding", "r", "roleRef: {kind: Role, name: r}, subjects: [{kind: ServiceAccount, name: web}]")
	secretsRole := func(verb string) string {
		return lintObject("rbac.authorization.k8s.io/v1", "Role", "r", "rules: [{resources: [secrets], verbs: ["+verb+"]}]")
	}
	noEgress := lintPolicy("p", "podSelector: {}, policyTypes: [Egress]")
	return []lintCase{
		{"address in a chart's values", closed + chart("hooks: [{url: 'http://api.shop'}]"), lint.AddressDenied},
		{"admitted chart", admits("traefik") + chart("url: 'http://api.shop'") + lintPolicy("traefik/p", "podSelector: {}, policyTypes: [Egress]"), ""},
		{"values that are not dialed", closed + chart("a: {enabled: false, url: 'http://api.shop'}, env: [{name: NO_PROXY, value: api.shop.svc}]"), ""},
		{"database without the API server", database("") + noEgress + lintApp("web", "") + out("{}"), lint.APIServerDenied},
		{"database with inherited labels", database("inheritedMetadata: {labels: {app: web}}") + noEgress + out("{}"), ""},
		{"database without replication", database("instances: 2") + closed, lint.AddressDenied},
		{"Service of a database", lintClient("db-rw:5432") + database("") + lintPolicy("p", "podSelector: {matchLabels: {cnpg.io/cluster: db}}"), lint.AddressDenied},
		{"missing Service named like a policy's pods", lintClient("cache:6379") + lintPolicy("p", "podSelector: {matchLabels: {app: cache}}"), lint.AddressDenied},
		{"Cilium rule for the API server", client + out(dns) + cilium("toEntities: [kube-apiserver]"), lint.AddressDenied},
		{"API server allowed by Cilium", apiClient + out(dns) + cilium("toEntities: [kube-apiserver]"), ""},
		{"Cilium rule for the cluster", client + out(dns) + cilium("toEntities: [cluster]"), ""},
		{"route to a port for scrapers", route + admits("monitoring"), lint.RouteDenied},
		{"route to a port for another controller", route + admits("ingress-nginx"), lint.RouteDenied},
		{"route for a controller of any name", route + admits("edge"), ""},
		{"scrape of a port for the controller", monitor + admits("traefik"), lint.ScrapeDenied},
		{"controller without egress to a backend", confined + route, lint.OneSidedRule},
		{"controller without a route", confined, ""},
		{"labels copied to the DNS peer", labeled(out("{to: [{namespaceSelector: {}, podSelector: {matchLabels: {k8s-app: kube-dns, env: prod}}}]}")), lint.SelectorMatchesNone},
		{"labels copied to a peer in another namespace", strings.Replace(lintApp("export", ""), "shop", "reports", 1) + labeled(lintAPIIngress(
			"{from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: reports}}, podSelector: {matchLabels: {app: export, env: prod}}}]}")), lint.SelectorMatchesNone},
		{"labels shared with another application", labeled(lintAPIIngress("{from: [{namespaceSelector: {}, podSelector: {matchLabels: {app: blog, env: prod}}}]}")), ""},
		{"API server of k3s", apiClient + out("{ports: [{port: 443}]}, {to: [{ipBlock: {cidr: 10.43.0.1/32}}]}"), lint.ServiceIPInRule},
		{"role that reads Secrets", apiClient + out(dns) + secretsRole("get"), ""},
		{"role that writes Secrets", apiClient + out(dns) + secretsRole("create"), lint.APIServerDenied},
		{"outside database", lintApp("web", "env: [{name: DATABASE_URL, value: 'postgres://db.shop.net:5432'}]") + out(dns), lint.AddressDenied},
	}
}

func lintCasesThatResembleMistakes() []lintCase {
	const web, dns = "{podSelector: {matchLabels: {app: web}}}", "{ports: [{port: 53, protocol: UDP}]}"
	in, onlyDNS, monitoring := lintAPIIngress, lintWebEgress(dns), lintNamespacePeer("monitoring")
	return []lintCase{
		{"two spellings of a peer", lintApp("web", "") + in("{from: ["+web+", {podSelector: {matchLabels: {name: web}}}]}"), ""},
		{"two spellings of a namespace", lintObject("v1", "Namespace", "edge", "") + in("{from: ["+lintNamespacePeer("edge")+", {namespaceSelector: {matchLabels: {name: edge}}}]}"), ""},
		{"sibling with another suffix", lintApp("tenant-a", "") + in("{from: [{podSelector: {matchLabels: {app: tenant-b}}}]}"), ""},
		{"undeclared port for scrapers", in("{from: [" + monitoring + "], ports: [{port: 9090}]}"), ""},
		{"default rule for scrapers", in("{from: ["+monitoring+"]}") + lintPolicy("monitoring/p", "podSelector: {}, egress: ["+dns+"]"), ""},
		{"rule between the pods of one replica", lintApp("web", "") + onlyDNS + lintPolicy("p", "podSelector: {matchLabels: {app: web}}, ingress: [{from: ["+web+"]}]"), ""},
		{"announced address", lintApp("web", "ports: [{containerPort: 7000}], env: [{name: ENDPOINT, value: 'vpn.shop.net:7000'}]") + onlyDNS, ""},
		{"name of a wildcard Ingress", lintClient("https://pay.shop.net") + onlyDNS + lintObject("networking.k8s.io/v1", "Ingress", "i", "spec: {rules: [{host: '*.shop.net'}]}"), ""},
		{"name with a placeholder", lintClient("http://shard-{n}") + onlyDNS, ""},
		{"token that resembles an address", lintApp("web", "env: [{name: API_TOKEN, value: 'v1://hunter2:1234'}]") + onlyDNS, ""},
	}
}

func TestLintReportsEachMistakeOnceAndItsEditsFixIt(t *testing.T) {
	cases := slices.Concat(lintCases(), lintCasesWithMissingPods(), lintCasesThatResembleMistakes(), lintCasesWithAddOns(), lintCasesWithOpenTraffic(),
		lintCasesWithCorrectIdioms(), lintCasesThatTemptAWideFix())
	for _, tt := range cases {
		t.Run(tt.name, func(t *testing.T) {
			input := lintServer() + tt.input
			found := lintFindings(t, input)
			var codes []string
			for _, f := range found {
				codes = append(codes, string(f.Code))
			}
			if got := strings.Join(codes, " "); got != string(tt.want) {
				t.Fatalf("got the codes %q, want %q", got, tt.want)
			}
			for _, f := range found {
				if line := strings.Split(input, "\n")[f.Line-1]; !strings.Contains(line, "kind: "+f.Object.Kind) {
					t.Errorf("got the line %s, want that of %s", line, f.Object)
				}
				name := "name: " + f.Object.Name
				silenced := strings.ReplaceAll(input, ", "+name+"}, ", ", "+name+", annotations: {"+lint.IgnoreKey+": 'Other, "+string(f.Code)+"'}}, ")
				for _, left := range lintFindings(t, silenced) {
					t.Errorf("with the annotation, got %s: %s", left.Code, left.Message)
				}
				checkLintEdits(t, input, f)
			}
		})
	}
	for _, check := range lint.Checks() {
		needsDirectory := check.Code == lint.UnlistedPolicy // TestLintAppliesNoPolicyThatAKustomizationOmits has its cases
		if !needsDirectory && !slices.ContainsFunc(cases, func(c lintCase) bool { return c.want == check.Code }) {
			t.Errorf("%s has no case", check.Code)
		}
	}
}

func lintFile(t *testing.T, name, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func lintFindings(t *testing.T, input string) []lint.Finding {
	t.Helper()
	code, stdout, stderr := runKith(t, "policy", "lint", "-o", "json", "-f", lintFile(t, "all.yaml", input))
	var r lint.Report
	if err := json.Unmarshal([]byte(stdout), &r); err != nil || code != min(len(r.Findings), 1) {
		t.Fatalf("got exit code %d with %d findings: %v\n%s", code, len(r.Findings), err, stderr)
	}
	return append(r.Findings, r.Warnings...)
}

func parseLintObjects(t *testing.T, input string) (all []unstructured.Unstructured) {
	t.Helper()
	for _, text := range strings.Split(input, "---\n")[1:] {
		var o unstructured.Unstructured
		if err := yaml.Unmarshal([]byte(text), &o.Object); err != nil {
			t.Fatal(err)
		}
		all = append(all, o)
	}
	return all
}

func applyLintEdits(t *testing.T, input string, edits []lint.Edit) string {
	t.Helper()
	var items []any
	for _, o := range parseLintObjects(t, input) {
		for _, e := range edits {
			if e.Object == (lint.Object{Kind: o.GetKind(), Namespace: o.GetNamespace(), Name: o.GetName()}) {
				setAtPointer(o.Object, strings.Split(e.Path, "/")[1:], e.Value)
			}
		}
		items = append(items, o.Object)
	}
	for _, e := range edits {
		if e.Op == lint.Create {
			items = append(items, e.Value)
		}
	}
	text, err := json.Marshal(map[string]any{"apiVersion": "v1", "kind": "List", "items": items})
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// setAtPointer sets the value at the segments of a JSON Pointer, and returns the changed node.
func setAtPointer(node any, path []string, value any) any {
	if len(path) == 0 {
		return value
	}
	if path[0] == "-" {
		return append(node.([]any), value)
	}
	if i, err := strconv.Atoi(path[0]); err == nil {
		node.([]any)[i] = setAtPointer(node.([]any)[i], path[1:], value)
	} else {
		node.(map[string]any)[path[0]] = setAtPointer(node.(map[string]any)[path[0]], path[1:], value)
	}
	return node
}
