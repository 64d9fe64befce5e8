package cli

import (
	"fmt"
	"strings"
	"testing"

	"github.com/kithnet/kith/policy/lint"
)

func lintCasesWithOpenTraffic() []lintCase {
	const web, export, dns = "{podSelector: {matchLabels: {app: web}}}", "{podSelector: {matchLabels: {app: export}}}", "{ports: [{port: 53, protocol: UDP}]}"
	const fromWeb = "{from: [" + web + "], ports: [{port: 8080}]}"
	in, out, idle := lintAPIIngress, lintWebEgress, lintApp("web", "")
	edge := lintNamespacePeer("edge")
	exporter := strings.Replace(lintApp("export", ""), "shop", "edge", 1)
	stray := lintPolicy("p", "podSelector: {matchLabels: {app: backend}}, ingress: ["+fromWeb+"]")
	return []lintCase{
		{"policy for nothing beside an open server", idle + stray, lint.UnprotectedWorkload},
		{"policy for nothing beside an isolated server", idle + stray + in(fromWeb), ""},
		{"policy for nothing with another port", idle + strings.Replace(stray, "8080", "5432", 1), ""},
		{"policy for nothing whose client has the port", lintPolicy("p", "podSelector: {matchLabels: {app: backend}}, ingress: ["+strings.Replace(fromWeb, "web", "api", 1)+"]"), ""},
		{"policy for nothing without ports", idle + lintPolicy("p", "podSelector: {matchLabels: {app: backend}}, ingress: [{from: ["+web+"]}]"), ""},
		{"policy without ports that is named after a server", idle + lintPolicy("to-api", "podSelector: {matchLabels: {app: backend}}, ingress: [{from: ["+web+"]}]"), lint.UnprotectedWorkload},
		{"policy for the pods of a Service", idle + stray + lintObject("v1", "Service", "b", "spec: {selector: {app: backend}, ports: [{port: 8080}]}"), ""},
		{"policy for a chart's pods", idle + stray + lintObject("helm.toolkit.fluxcd.io/v2", "HelmRelease", "h", "spec: {chart: {}}"), ""},
		{"policy for nothing beside an unrelated resource", idle + stray + lintObject("example.com/v1", "Queue", "q", "spec: {}"), lint.UnprotectedWorkload},
		{"typo in the subject", idle + strings.Replace(stray, "backend", "aip", 1), lint.SelectorMatchesNone},
		{"policy in the wrong namespace", lintPolicy("edge/p", "podSelector: {matchLabels: {app: api}}"), lint.UnprotectedWorkload},
		{"default deny in a misspelled namespace", lintPolicy("shpo/p", "podSelector: {}"), lint.UnprotectedWorkload},
		{"default deny without a namespace", strings.Replace(lintPolicy("p", "podSelector: {}"), "namespace: shop", "labels: {}", 1), lint.UnprotectedWorkload},
		{"default deny of an empty namespace", lintPolicy("default/p", "podSelector: {}"), ""},

		{"dash before ports", idle + in("{from: ["+web+"]}, {ports: [{port: 8080}]}"), lint.VoidRule},
		{"dash before the ports for DNS", idle + out("{to: ["+lintNamespacePeer("kube-system")+"]}, "+dns), lint.VoidRule},
		{"DNS for everyone beside a rule without ports", idle + out("{to: [{podSelector: {matchLabels: {app: api}}}]}, "+dns), ""},
		{"wider rule in another policy", idle + in(fromWeb) + lintPolicy("all", "podSelector: {}, ingress: [{from: [{podSelector: {}}]}]"), lint.VoidRule},
		{"wider rule with the port's name", idle + in(fromWeb+", {ports: [{port: main}]}"), lint.VoidRule},
		{"wider peer in the same rule", idle + in("{from: ["+web+", {namespaceSelector: {}}]}"), lint.VoidRule},
		{"wider block", idle + out(dns+", {to: [{ipBlock: {cidr: 192.0.2.0/24}}]}, {to: [{ipBlock: {cidr: 0.0.0.0/0}}]}"), lint.VoidRule},
		{"exception of a wider block", idle + out(dns+", {to: [{ipBlock: {cidr: 10.1.0.0/24}}]}, {to: [{ipBlock: {cidr: 0.0.0.0/0, except: [10.0.0.0/8]}}]}"), ""},
		{"wider rule for another port", idle + in(fromWeb+", {ports: [{port: 9090}]}"), ""},
		{"wider rule for one of two subjects", idle + in("{}") + lintPolicy("all", "podSelector: {}, ingress: ["+fromWeb+"]"), ""},
		{"wider rule that a client needs", lintClient("api:80") + lintApp("job", "") + in(strings.Replace(fromWeb, "web", "job", 1)+", {from: [{podSelector: {}}]}"), ""},
		{"ports for everyone that a load balancer needs", idle + in("{from: ["+web+"]}, {ports: [{port: 8080}]}") +
			lintObject("v1", "Service", "b", "spec: {type: LoadBalancer, selector: {app: api}, ports: [{port: 8080}]}"), ""},
		{"all addresses beside a pod", idle + in("{from: ["+web+", {ipBlock: {cidr: 0.0.0.0/0}}]}"), lint.VoidRule},
		{"all addresses beside a pod on Cilium", idle + in("{from: ["+web+", {ipBlock: {cidr: 0.0.0.0/0}}]}") +
			lintObject("helm.toolkit.fluxcd.io/v2", "HelmRelease", "kube-system/c", "spec: {chart: {spec: {chart: cilium}}}"), ""},
		{"everything beside a rule for the API server", idle + out("{to: [{podSelector: {matchLabels: {kith.network/peer: api-server}}}]}, {}"), lint.VoidRule},
		{"everything that a client needs for DNS", lintClient("api:80") + out("{to: [{podSelector: {matchLabels: {app: api}}}]}, {}"), ""},
		{"everything beside a default deny", lintPolicy("deny", "podSelector: {}") + lintPolicy("debug", "podSelector: {}, ingress: [{}]"), lint.VoidRule},
		{"everything for one pod beside a default deny", lintPolicy("deny", "podSelector: {}") + in("{}"), ""},
		{"all egress beside a default deny", lintPolicy("deny", "podSelector: {}, policyTypes: [Ingress, Egress]") + lintPolicy("out", "podSelector: {}, egress: [{}]"), ""},
		{"equal rules", idle + in(fromWeb+", "+fromWeb), ""},

		{"dash between the selectors", exporter + in("{from: ["+edge+", "+export+"]}"), lint.SplitPeer},
		{"dash between the selectors for DNS", idle + out("{to: [{namespaceSelector: {}}, {podSelector: {matchLabels: {k8s-app: kube-dns}}}]}"), lint.SplitPeer},
		{"dash before the pods of a missing namespace", in("{from: [" + edge + ", " + export + "]}"), lint.SplitPeer},
		{"whole namespace that a client needs", exporter + strings.Replace(lintClient("api.shop:80"), "shop", "edge", 1) + in("{from: ["+edge+", "+export+"]}"), ""},
		{"a namespace and a neighbor", idle + exporter + in("{from: ["+edge+", "+web+"]}"), ""},

		{"misspelled namespace", exporter + in("{from: ["+lintNamespacePeer("egde")+"]}"), lint.MisspelledNamespace},
		{"misspelled namespace label", strings.Replace(lintObject("v1", "Namespace", "edge", ""), "}", ", labels: {team: routing}}", 1) +
			in("{from: [{namespaceSelector: {matchLabels: {team: ruoting}}}]}"), lint.MisspelledNamespace},
		{"default deny in a misspelled namespace without open pods", lintPolicy("shpo/p", "podSelector: {}") + in(""), lint.MisspelledNamespace},
		{"two namespaces with similar names", exporter + in("{from: ["+edge+", "+lintNamespacePeer("edges")+"]}"), ""},
	}
}

func TestLintFailsOnWarningsOnlyIfStrict(t *testing.T) {
	file := lintFile(t, "all.yaml", lintServer()+lintPolicy("shpo/p", "podSelector: {}"))
	checkOutput(t, "policy lint -o json -f "+file, exitReady, `"findings": []`)
	checkOutput(t, "policy lint --strict -f "+file, exitDifferent, "warning: UnprotectedWorkload")
	checkOutput(t, "policy lint --strict -f "+lintFile(t, "all.yaml", lintServer()), exitReady, "No policy was checked")
}

func TestLintNamesTheWorkloadsThatAreOpen(t *testing.T) {
	both, closed := lintServer()+lintApp("web", ""), lintPolicy("closed", "podSelector: {}, policyTypes: [Ingress, Egress]")
	var many string
	for i := range 12 {
		many += strings.Replace(lintApp("web", ""), "shop", fmt.Sprint("team", i), 1)
	}
	for _, tt := range []struct{ name, input, want, unwanted string }{
		{"no policies", both, "shop: ingress and egress of api, web\nNext step: ", ""},
		{"one isolated server", both + lintAPIIngress(""), "shop: ingress of web; egress of api, web\n", "Next step"},
		{"default deny", both + closed, "Checked 2 workloads", "Open"},
		{"one address in two settings, and DNS", lintServer() + lintApp("web", "env: [{name: A_URL, value: 'http://api'}, {name: B_URL, value: 'http://api'}]") +
			lintWebEgress("{}"), "Checked 2 workloads and 2 connections.", ""},
		{"policy that allows everything", both + closed + lintAPIIngress("{}"), "shop: ingress of api\n", ""},
		{"cluster-wide deny", both + lintAdminPolicy("a", "Deny"), "shop: egress of api, web\n", "ingress of"},
		{"audit mode", both + strings.Replace(closed, "}", ", annotations: {kith.network/mode: audit}}", 1), "ingress and egress of api, web", ""},
		{"host network", strings.Replace(both, "spec: {serviceAccountName: web", "spec: {hostNetwork: true", 1) + closed, "shop: the host network of web\n", ""},
		{"another plugin's policy", both + lintObject("cilium.io/v2", "CiliumNetworkPolicy", "c", "spec: {endpointSelector: {}, ingress: [{}]}"), "shop: egress of api, web\n", "ingress of"},
		{"Calico's default deny", both + lintObject("projectcalico.org/v3", "GlobalNetworkPolicy", "c", "spec: {selector: all(), types: [Ingress, Egress]}"),
			"which pods are isolated by GlobalNetworkPolicy c", "Open"},
		{"Cilium's deny rule", both + lintObject("cilium.io/v2", "CiliumNetworkPolicy", "c", "spec: {endpointSelector: {}, ingressDeny: [{}]}"), "shop: egress of api, web\n", "ingress of"},
		{"denial beside another plugin's default deny", lintServer() + lintClient("api:80") + lintAPIIngress("") +
			lintObject("projectcalico.org/v3", "NetworkPolicy", "c", "spec: {types: [Ingress]}"), "AddressDenied", ""},
		{"many namespaces", many, "and workloads in 2 other namespaces", "team9"},
	} {
		_, stdout, stderr := runKith(t, "policy", "lint", "-f", lintFile(t, "all.yaml", tt.input))
		if !strings.Contains(stdout, tt.want) || tt.unwanted != "" && strings.Contains(stdout, tt.unwanted) {
			t.Errorf("%s: want %q and not %q, got\n%s%s", tt.name, tt.want, tt.unwanted, stdout, stderr)
		}
	}
}

func TestLintAdvisesSelectingOnlyAWorkloadThatFits(t *testing.T) {
	const stray = "podSelector: {matchLabels: {app: backend}}"
	servers := lintServer() + lintApp("admin", "ports: [{containerPort: 8080}]")
	for _, tt := range []struct{ policy, want string }{
		{lintPolicy("to-api", stray+", ingress: [{ports: [{port: 8080}]}]"), "select app=api if"},
		{lintPolicy("p", stray+", ingress: [{ports: [{port: 8080}]}]"), "select the intended pods if"},
		{lintPolicy("to-api", stray+", ingress: [{from: [{"+stray+"}]}]"), "select app=api, also in the peers"},
	} {
		checkOutput(t, "policy lint -f "+lintFile(t, "all.yaml", servers+tt.policy), exitReady, tt.want)
	}
}
