package cli

import (
	"maps"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/policy/history"
	"github.com/kithnet/kith/policy/lint"
)

const operatorPeer = "{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: cnpg-system}}, podSelector: {matchLabels: {app: operator}}}"

func baselineWithSpec(name, spec string) string {
	return "---\n{apiVersion: policy.networking.k8s.io/v1beta1, kind: ClusterNetworkPolicy, metadata: {name: " + name + "}, spec: {tier: Baseline, " + spec + "}}\n"
}

// acceptEverywhere returns a policy that admits a peer before isolatedNamespaces denies it.
func acceptEverywhere(peer string) string {
	return baselineWithSpec("accepted", "priority: 970, subject: {namespaces: {}}, ingress: [{action: Accept, from: ["+peer+"]}]")
}

// isolatedNamespaces returns a Baseline that denies ingress from other namespaces, except for DNS and an operator.
func isolatedNamespaces() string {
	const dnsPods = "{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}, podSelector: {matchLabels: {k8s-app: kube-dns}}}"
	return baselineWithSpec("isolate-namespaces", "priority: 1000, subject: {namespaces: {}}, ingress: ["+
		"{action: Accept, from: [{namespaces: {matchLabels: {kith.network/peer: same-namespace}}}]}, {action: Deny, from: [{namespaces: {}}]}]") +
		baselineWithSpec("cluster-dns", "priority: 990, subject: {pods: "+dnsPods+"}, ingress: [{action: Accept, from: [{namespaces: {}}], "+
			"protocols: [{udp: {destinationPort: {number: 53}}}, {tcp: {destinationPort: {number: 53}}}]}]") +
		baselineWithSpec("cluster-clients", "priority: 980, subject: {namespaces: {}}, ingress: [{action: Accept, from: [{pods: "+operatorPeer+"}]}]")
}

func namespaceIngress(namespace string) string {
	return lintPolicy(namespace+"/namespace-ingress", "podSelector: {}, ingress: [{from: [{podSelector: {}}]}, {from: ["+operatorPeer+"]}]")
}

func inNamespace(namespace, manifests string) string {
	return strings.ReplaceAll(manifests, "namespace: shop", "namespace: "+namespace)
}

func TestLintAcceptsIsolatedNamespaces(t *testing.T) {
	shop := lintServer() + lintClient("http://api")
	wiki := strings.Replace(inNamespace("wiki", shop), "10.96.0.7", "10.96.0.8", 1)
	onlyWeb := strings.Replace(isolatedNamespaces(), "{namespaces: {matchLabels: {kith.network/peer: same-namespace}}}",
		"{pods: {namespaceSelector: {matchLabels: {kith.network/peer: same-namespace}}, podSelector: {matchLabels: {app: api}}}}", 1)
	egressToUnknownPods := strings.NewReplacer("ingress:", "egress:", "from:", "to:").Replace(onlyWeb) + lintClient("db:5432") +
		lintObject("v1", "Service", "db", "spec: {selector: {tier: db}, ports: [{port: 5432}]}")
	for name, input := range map[string]string{
		"no workload":                    isolatedNamespaces(),
		"one namespace":                  isolatedNamespaces() + shop + namespaceIngress("shop"),
		"a policy in every namespace":    isolatedNamespaces() + shop + namespaceIngress("shop") + wiki + namespaceIngress("wiki"),
		"a namespace without a policy":   isolatedNamespaces() + shop + namespaceIngress("shop") + wiki,
		"a server of another repository": isolatedNamespaces() + lintClient("db.data.svc:5432"),
		"a load balancer":                isolatedNamespaces() + shop + lintBalancer(officeRanges),
		"the Admin tier":                 strings.ReplaceAll(isolatedNamespaces(), "Baseline", "Admin") + shop + wiki,
		"a server with unknown labels":   egressToUnknownPods,
	} {
		t.Run(name, func(t *testing.T) {
			checkOutput(t, "policy lint --strict -f "+lintFile(t, "all.yaml", input), exitReady, "!possible denial")
		})
	}
}

func TestLintReportsDenialsAcrossNamespacesWithoutAFirstPolicy(t *testing.T) {
	addOn := func(name string) string {
		return inNamespace("edge", strings.Replace(lintApp(name, ""), "{app: ", "{app.kubernetes.io/name: ", 1))
	}
	route := lintObject("networking.k8s.io/v1", "Ingress", "i", "spec: {ingressClassName: traefik, defaultBackend: {service: {name: api, port: {name: http}}}}")
	monitor := lintObject("monitoring.coreos.com/v1", "PodMonitor", "m", "spec: {selector: {matchLabels: {app: api}}, podMetricsEndpoints: [{port: main}]}")
	for code, client := range map[lint.Code]string{
		lint.AddressDenied: inNamespace("edge", lintClient("http://api.shop")),
		lint.RouteDenied:   addOn("traefik") + route,
		lint.ScrapeDenied:  addOn("prometheus") + monitor,
	} {
		input := isolatedNamespaces() + lintServer() + client
		found := lintFindings(t, input)
		if len(found) != 1 || found[0].Code != code || len(found[0].Edits) > 0 {
			t.Errorf("got %+v, want one %s without an edit", found, code)
			continue
		}
		for _, want := range []string{"before spec.ingress[1] of ClusterNetworkPolicy isolate-namespaces", "kith policy suggest shop --by namespace --denied --from edge/"} {
			if !strings.Contains(found[0].Advice, want) {
				t.Errorf("%s: got the advice %q, want %q", code, found[0].Advice, want)
			}
		}
		if left := lintFindings(t, input+acceptEverywhere("{namespaces: {matchLabels: {kubernetes.io/metadata.name: edge}}}")); len(left) > 0 {
			t.Errorf("%s: got %+v after following the advice, want nothing", code, left)
		}
	}
	unknownController := isolatedNamespaces() + lintServer() + route
	checkOutput(t, "policy lint --strict -f "+lintFile(t, "all.yaml", unknownController), exitReady, "possible denial", "ClusterNetworkPolicy isolate-namespaces")
	admitted := unknownController + acceptEverywhere("{namespaces: {matchLabels: {kubernetes.io/metadata.name: traefik}}}")
	checkOutput(t, "policy lint --strict -f "+lintFile(t, "all.yaml", admitted), exitReady, "!possible denial")
}

func TestDiffOfIsolatedNamespacesListsNoPairs(t *testing.T) {
	var workloads string
	for _, namespace := range []string{"a", "b", "c", "d", "e"} {
		workloads += inNamespace(namespace, lintApp("web", "")+lintApp("api", ""))
	}
	diff := func(before, after string) string {
		return "policy diff " + lintFile(t, "old.yaml", before) + " " + lintFile(t, "new.yaml", after)
	}
	floor := workloads + isolatedNamespaces()
	checkOutput(t, diff(workloads, floor), exitDifferent, "a/* - from all pods (but not a/*): all ports", "from all pods in other namespaces")
	checkOutput(t, diff(floor, floor+namespaceIngress("a")), exitDifferent, "!+ from")
}

func TestMatrixAndCheckSeparateIsolatedNamespaces(t *testing.T) {
	apps := lintApp("web", "") + lintApp("api", "")
	file := " -f " + lintFile(t, "all.yaml", isolatedNamespaces()+apps+inNamespace("wiki", apps))
	checkOutput(t, "policy check --from shop/web --to shop/api --port 80"+file, exitReady, "Baseline ingress rule 0 of isolate-namespaces")
	checkOutput(t, "policy check --from wiki/web --to shop/api --port 80"+file, exitReady, "Baseline ingress rule 1 of isolate-namespaces")
	checkOutput(t, "policy matrix"+file, exitReady, "Baseline ingress rule 1 of isolate-namespaces")
}

func TestDryRunOfIsolatedNamespacesListsOnlyOtherNamespaces(t *testing.T) {
	responses := tenantResponses(t, new(shopHistory()), time.Now())
	listOf := func(items ...any) any {
		return map[string]any{"apiVersion": "v1", "kind": "List", "items": append([]any{}, items...)}
	}
	maps.Copy(responses, map[string]any{
		"/api/v1/pods":       responses["/api/v1/namespaces/shop/pods"],
		"/api/v1/namespaces": listOf(responses["/api/v1/namespaces/shop"], parseLintObjects(t, lintObject("v1", "Namespace", "monitoring", ""))[0].Object),
		"/api/v1/nodes":      listOf(),
		"/apis/networking.k8s.io/v1/networkpolicies":                    listOf(),
		"/apis/policy.networking.k8s.io/v1beta1/clusternetworkpolicies": listOf(),
		history.CollectionPath(""):                                      listOf(responses[history.Path("shop")]),
	})
	dryRun := "policy dry-run --kubeconfig " + fakeAPIServer(t, http.StatusForbidden, responses) + " -f "
	checkOutput(t, dryRun+lintFile(t, "floor.yaml", isolatedNamespaces()), exitDifferent, "monitoring/prometheus → shop/web 9090/TCP")
	recordedClients := acceptEverywhere("{namespaces: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}")
	checkOutput(t, dryRun+lintFile(t, "floor.yaml", isolatedNamespaces()+recordedClients), exitReady, "No recorded connection is affected.")
}
