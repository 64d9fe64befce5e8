package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// lintOutputCase is an input that is added to lintServer, with the arguments of checkOutput.
type lintOutputCase struct {
	name, input string
	code        int
	want        []string
}

func reports(name, input string, want ...string) lintOutputCase {
	return lintOutputCase{name, input, exitDifferent, want}
}

func passes(name, input string, want ...string) lintOutputCase {
	return lintOutputCase{name, input, exitReady, want}
}

func checkLintOutputs(t *testing.T, cases ...lintOutputCase) {
	t.Helper()
	for _, tt := range cases {
		t.Run(tt.name, func(t *testing.T) {
			checkOutput(t, "policy lint -f "+lintFile(t, "all.yaml", lintServer()+tt.input), tt.code, tt.want...)
		})
	}
}

func TestLintLetsACustomResourceExplainOnlyItsOwnPods(t *testing.T) {
	route := lintAPIIngress("{from: [{podSelector: {}}]}") +
		lintObject("networking.k8s.io/v1", "Ingress", "i", "spec: {defaultBackend: {service: {name: api, port: {name: http}}}}")
	typo := lintApp("web", "") + lintAPIIngress("{from: [{podSelector: {matchLabels: {app: wbe}}}]}")
	custom := func(kind, name, rest string) string { return lintObject("example.com/v1", kind, name, rest) }
	checkLintOutputs(t,
		reports("settings without a spec", route+custom("KongConsumer", "c", "username: a"), "RouteDenied"),
		reports("kind that configures", route+custom("EnvoyPatchPolicy", "c", "spec: {}"), "RouteDenied"),
		reports("database named after a proxy", route+custom("Redis", "gateway-cache", "spec: {}"), "RouteDenied"),
		passes("proxy of an operator", route+custom("NginxIngress", "c", "spec: {}")),
		passes("chart of a proxy", route+custom("HelmRelease", "traefik", "spec: {chart: {}}")),
		reports("selector beside a database", typo+custom("Redis", "cache", "spec: {}"), "SelectorMatchesNothing"),
		reports("selector beside an autoscaler", typo+custom("ScaledObject", "wbe", "spec: {scaleTargetRef: {name: web}}"), "SelectorMatchesNothing"),
		passes("selector with the resource's name", typo+custom("Redis", "wbe", "spec: {}")),
		passes("selector with a label from the spec", typo+custom("Redis", "cache", "spec: {pod: {podLabels: {app: wbe}}}")),
		passes("selector beside an installer", typo+custom("Application", "all", "spec: {source: {path: apps}}")),
	)
	checkOutput(t, "policy lint -f "+lintFile(t, "all.yaml", custom("KongPlugin", "c", "plugin: cors")), exitReady)
}

func TestLintIgnoresForeignPoliciesForOtherPods(t *testing.T) {
	denied := lintClient("http://api") + lintAPIIngress("") + lintObject("v1", "Namespace", "shop, labels: {team: a}", "")
	with := func(apiVersion, kind, subject string) string {
		return denied + lintObject(apiVersion, kind, "f", "spec: {"+subject+", ingress: [{}]}")
	}
	cilium := func(selector string) string {
		return with("cilium.io/v2", "CiliumClusterwideNetworkPolicy", "endpointSelector: {"+selector+"}")
	}
	calico := func(subject string) string { return with("projectcalico.org/v3", "GlobalNetworkPolicy", subject) }
	antrea := func(entries string) string {
		return with("crd.antrea.io/v1beta1", "ClusterNetworkPolicy", "appliedTo: ["+entries+"]")
	}
	const unknown = "may be allowed by"
	checkLintOutputs(t,
		reports("reserved identity", cilium("matchLabels: {'reserved:ingress': ''}")),
		reports("other namespace", cilium("matchLabels: {'k8s:io.kubernetes.pod.namespace': edge}")),
		reports("other namespace label", cilium("matchLabels: {io.cilium.k8s.namespace.labels.team: b}")),
		reports("prefixed label", cilium("matchLabels: {'any:app': web}")),
		reports("expression", cilium("matchExpressions: [{key: io.kubernetes.pod.namespace, operator: NotIn, values: [shop]}]")),
		passes("own namespace", cilium("matchLabels: {io.kubernetes.pod.namespace: shop, 'k8s:app': api}"), unknown),
		passes("no reserved identity", cilium("matchExpressions: [{key: 'reserved:host', operator: DoesNotExist}]"), unknown),
		passes("ServiceAccount", cilium("matchLabels: {io.cilium.k8s.policy.serviceaccount: api}"), unknown),
		passes("placeholder", cilium("matchLabels: {app: '${APP}'}"), unknown),
		reports("Calico's other pods", calico(`selector: "has(app) && app == 'web'"`)),
		reports("Calico's other namespace", calico(`namespaceSelector: "projectcalico.org/name == 'edge'"`)),
		passes("Calico's alternatives", calico(`selector: "app == 'web' && has(a) || all()"`), unknown),
		passes("Calico's negation", calico(`selector: "!(has(a) && app == 'web' && has(b))"`), unknown),
		reports("Antrea's other pods", antrea("{podSelector: {matchLabels: {app: web}}}")),
		passes("Antrea's group", antrea("{podSelector: {matchLabels: {app: web}}}, {group: g}"), unknown),
	)
}

func TestLintCorrectsASelectorOnlyIfItCannotBeForMissingPods(t *testing.T) {
	const wiki, edit = "podSelector: {matchLabels: {app.kubernetes.io/name: wiki}}", "Fix: replace"
	const template = "template: {metadata: {labels: {app: wiki}}, spec: {containers: [{name: c, ports: [PORTS]}]}}"
	deployment := func(name, ports string) string {
		return lintObject("apps/v1", "Deployment", name, "spec: {"+strings.Replace(template, "PORTS", ports, 1)+"}")
	}
	job := lintObject("batch/v1", "Job", "tidy", "spec: {"+strings.Replace(template, "PORTS", "", 1)+"}")
	subject := lintPolicy("p", wiki+", ingress: [{ports: [{port: 3000}]}]")
	server := lintPolicy("p", "podSelector: {matchLabels: {app: api}}, egress: [{ports: [{port: 53, protocol: UDP}]}, {to: [{"+wiki+"}], ports: [{port: 3000}]}]")
	client := lintAPIIngress("{from: [{" + wiki + "}]}")
	checkLintOutputs(t,
		passes("Job as the subject", job+subject, "select no pod in the input"),
		passes("Job as the server", job+server),
		passes("Job as the client", job+client),
		passes("other port", deployment("exporter", "{containerPort: 9100}")+subject),
		passes("address of a missing Service", deployment("auth", "{containerPort: 3000}")+subject+lintClient("http://wiki:3000")),
		reports("no evidence", deployment("worker", "")+client, "!"+edit, "installed separately"),
		reports("the rule's port", job+deployment("site", "{containerPort: 3000}")+subject, edit, "shop/site has"),
		reports("the workload's name", deployment("wiki", "")+client, edit),
	)
}

func TestLintReportsNoDenialThatASkippedFileMayAllow(t *testing.T) {
	allow := func(namespace, app, direction string) string {
		return "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata:\n  name: allow\n  namespace: " + namespace +
			"\nspec:\n  podSelector:\n    matchLabels:\n      app: " + app + "\n  " + direction + ":\n    - ports:\n        - port: {{ port }}\n"
	}
	const vault = "$ANSIBLE_VAULT;1.1;AES256\n3031\n"
	for _, tt := range []struct {
		name, file, text string
		code             int
	}{
		{"template", "a.yaml.j2", allow("shop", "api", "ingress"), exitReady},
		{"hidden directory", ".extra/a.yaml", allow("shop", "api", "ingress"), exitReady},
		{"unknown namespace and label", "a.yaml.tmpl", allow("{{ ns }}", "${APP}", "ingress"), exitReady},
		{"conditional label", "a.yaml.j2", strings.Replace(allow("shop", "web", "ingress"), "      app:", "{% if a %}\n      app:", 1), exitReady},
		{"invalid", ".a.yaml", allow("edge", "[", "ingress"), exitReady},
		{"encrypted values", "a.yaml", "apiVersion: ENC[a]\nkind: ENC[b]\nspec:\n  endpointSelector: {}\n  ingress: [{}]\n", exitReady},
		{"encrypted file", "a.yaml", vault, exitReady},
		{"encrypted credentials", "secrets.yaml", vault, exitDifferent},
		{"other namespace", "a.yaml.j2", "{% if a %}\n" + allow("edge", "api", "ingress") + "{% endif %}\n", exitDifferent},
		{"other pods", "a.yaml.j2", allow("shop", "web", "ingress"), exitDifferent},
		{"other direction", "a.yaml.j2", allow("shop", "api", "egress"), exitDifferent},
		{"no policy", "a.yaml.j2", lintApp("job", ""), exitDifferent},
		{"backup", "a.yaml.bak", lintAPIIngress("{}"), exitDifferent},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Chdir(filepath.Dir(lintFile(t, "all.yaml", lintServer()+lintClient("http://api")+lintAPIIngress(""))))
			if err := os.MkdirAll(filepath.Dir(tt.file), 0o700); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(tt.file, []byte(tt.text), 0o600); err != nil {
				t.Fatal(err)
			}
			checkOutput(t, "policy lint -f .", tt.code, map[int]string{exitReady: "the skipped file " + tt.file, exitDifferent: "AddressDenied"}[tt.code])
		})
	}
}

func TestLintChecksABackendOrListsItAsUnknown(t *testing.T) {
	closed := lintAPIIngress("")
	route := func(parents, backend string) string {
		return lintObject("gateway.networking.k8s.io/v1", "HTTPRoute", "r", "spec: {parentRefs: ["+parents+"], rules: [{backendRefs: [{"+backend+"}]}]}")
	}
	monitor := func(kind, name, spec string) string {
		return lintObject("monitoring.coreos.com/v1", kind, name, "spec: {"+spec+"}")
	}
	pods := func(operator string) string {
		return monitor("PodMonitor", "m", "selector: {matchExpressions: [{key: app, operator: "+operator+", values: [api]}]}, podMetricsEndpoints: [{port: main}]")
	}
	const mesh, api, everywhere = "{group: '', kind: Service, name: api}", "name: api, port: 80", "namespaceSelector: {any: true}, "
	const untold, missing = "lint cannot tell: ", "is not in the input: "
	checkLintOutputs(t,
		passes("route of a mesh", closed+route(mesh, api), untold+"HTTPRoute shop/r"),
		reports("route of a mesh and a Gateway", closed+route(mesh+", {name: g}", api), "RouteDenied"),
		passes("other kind of backend", closed+route("{name: g}", "kind: ServiceImport, "+api), untold+"HTTPRoute"),
		passes("missing Service", closed+route("{name: g}", "name: old, port: 80"), missing+"HTTPRoute"),
		passes("missing port", closed+route("{name: g}", "name: api, port: 81"), missing+"HTTPRoute"),
		passes("missing Service without policies", route("{name: g}", "name: old, port: 80"), "!HTTPRoute"),
		passes("unknown kind of route", closed+lintObject("route.openshift.io/v1", "Route", "r", "spec: {to: {name: api}}"), untold+"Route"),
		reports("all namespaces", closed+monitor("ServiceMonitor", "infra/m", everywhere+"endpoints: [{port: http}]"), "ScrapeDenied"),
		reports("matching expression", closed+pods("In"), "ScrapeDenied"),
		passes("other expression", closed+pods("NotIn"), missing+"PodMonitor"),
		passes("invalid expression", closed+pods("Is"), untold+"PodMonitor"),
		reports("target port by number", closed+monitor("ServiceMonitor", "m", "endpoints: [{targetPort: 8080}]"), "ScrapeDenied"),
		reports("target port by name", closed+monitor("PodMonitor", "m", "podMetricsEndpoints: [{targetPort: main}]"), "ScrapeDenied"),
		passes("target port of no container", closed+monitor("ServiceMonitor", "m", "endpoints: [{targetPort: 80}]"), missing+"ServiceMonitor"),
		passes("filtered targets", closed+monitor("ServiceMonitor", "m", everywhere+"endpoints: [{port: http, relabelings: [{action: keep}]}]"), untold+"ServiceMonitor"),
		passes("Probe", closed+monitor("Probe", "infra/m", ""), untold+"Probe"),
	)
}

func TestLintGivesNoAdviceThatIsWrongForThePlugin(t *testing.T) {
	daemonSet := func(name, args string) string {
		return lintObject("apps/v1", "DaemonSet", "kube-system/"+name, "spec: {template: {spec: {hostNetwork: true, containers: [{name: c, args: ["+args+"]}]}}}")
	}
	cilium, amazon := daemonSet("cilium", ""), daemonSet("aws-node", "--enable-network-policy=true")
	ciliumPolicy := lintObject("cilium.io/v2", "CiliumNetworkPolicy", "edge/c", "spec: {ingress: [{}]}")
	ciliumChart := lintObject("helm.toolkit.fluxcd.io/v2", "HelmRelease", "kube-system/cni", "spec: {chart: {spec: {chart: cilium}}}")
	definition := lintObject("apiextensions.k8s.io/v1", "CustomResourceDefinition", "ciliumnetworkpolicies.cilium.io", "spec: {group: cilium.io}")
	egress := func(rule string) string {
		return lintClient("http://api") + lintWebEgress("{ports: [{port: 53, protocol: UDP}]}, "+rule)
	}
	const toAPI = "{to: [{podSelector: {matchLabels: {app: api}}}]"
	servicePort, serviceIP := egress(toAPI+", ports: [{port: 80}]}"), egress("{to: [{ipBlock: {cidr: 10.96.0.7/32}}]}")
	apiClient := func(rule string) string {
		return egress(toAPI+"}, "+rule) + lintObject("rbac.authorization.k8s.io/v1", "RoleBinding", "r", "roleRef: {name: view}, subjects: [{kind: ServiceAccount, name: web}]") +
			lintObject("v1", "Endpoints", "default/kubernetes", "subsets: [{addresses: [{ip: 192.168.0.1}], ports: [{name: https, port: 6443}]}]")
	}
	const nodeBlock = "{to: [{ipBlock: {cidr: 192.168.0.1/32}}], ports: [{port: 6443}]}"
	balancer := nodeManifests(2) + lintAPIIngress("{from: [{ipBlock: {cidr: 192.168.0.0/24}}]}") +
		lintObject("v1", "Service", "lb", "spec: {type: LoadBalancer, selector: {app: api}, ports: [{port: 80, targetPort: main}]}")
	const onCilium, onAmazon, warning = "which Cilium may not match", "evaluates before DNAT, from", "DependsOnReceivingNode"
	checkLintOutputs(t,
		passes("Service port on Amazon", amazon+servicePort, onAmazon),
		passes("Service port's name on Amazon", amazon+egress(toAPI+", ports: [{port: http}]}"), onAmazon),
		passes("Service IP on Amazon", amazon+serviceIP, onAmazon),
		passes("API server's Service IP on Amazon", amazon+apiClient("{to: [{ipBlock: {cidr: 172.20.0.1/32}}]}"), onAmazon),
		passes("API server's endpoint on Amazon", amazon+apiClient(nodeBlock), onAmazon),
		reports("no rule for the API server on Amazon", amazon+apiClient(""), "APIServerDenied", "!192.168.0.1"),
		reports("no rule on Amazon", amazon+egress(""), "AddressDenied"),
		reports("ingress on Amazon", amazon+lintClient("http://api")+lintAPIIngress("{ports: [{port: 80}]}"), "ServicePortInRule"),
		reports("Amazon's plugin without its policy agent", daemonSet("aws-node", "")+servicePort, "ServicePortInRule"),
		reports("Kith beside Amazon's plugin", amazon+daemonSet("kith", "")+serviceIP, "ServiceIPInRule"),

		reports("Service port on Cilium", cilium+servicePort, "ServicePortInRule"),
		reports("no rule for the API server on Cilium", cilium+apiClient(""), "toEntities", "!192.168.0.1"),
		passes("API server's endpoint on Cilium", cilium+apiClient(nodeBlock), onCilium),
		passes("pod network on Cilium", cilium+egress("{to: [{ipBlock: {cidr: 10.0.0.0/8}}]}"), onCilium),
		passes("selectors on Cilium", cilium+egress(toAPI+"}"), "!"+onCilium),
		passes("nodes with Cilium's chart", ciliumChart+balancer, onCilium, "!"+warning),
		passes("nodes with Cilium's policy", ciliumPolicy+balancer, onCilium, "!"+warning),
		passes("nodes with Kith", ciliumPolicy+daemonSet("kith", "")+balancer, warning),
		passes("nodes with Cilium's CRD", definition+balancer, warning),
	)
}
