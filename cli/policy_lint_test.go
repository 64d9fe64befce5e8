package cli

import (
	"encoding/json"
	"maps"
	"net/http"
	"path"
	"path/filepath"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

func TestLintPrintsNoPasswordOrMarkupInAnyFormat(t *testing.T) {
	const name = "a\n```[b](c).yaml"
	input := lintServer() + lintClient("http://admin:hunter2@api/?key=hunter2") + lintPolicy("closed", "podSelector: {}") + lintPolicy("edge/closed", "podSelector: {}")
	golden, err := filepath.Abs("testdata")
	if err != nil {
		t.Fatal(err)
	}
	t.Chdir(filepath.Dir(lintFile(t, name, input)))
	var all string
	for _, format := range []string{"text", "markdown", "json", "sarif"} {
		code, stdout, stderr := runKith(t, "policy", "lint", "-o", format, "-f", name)
		if code != 1 || stderr != "" || strings.Contains(stdout, "hunter2") {
			t.Errorf("%s: got exit code %d, want 1 and no password\n%s%s", format, code, stdout, stderr)
		}
		stdout, _, _ = strings.Cut(stdout, `"rules"`) // the reference page has the same texts
		all += strings.TrimSpace(stdout) + "\n\n"
	}
	checkGolden(t, filepath.Join(golden, "lint.golden"), []byte(all))
}

func TestDiffShowsOnlyNewFindingsAndKeepsItsExitCode(t *testing.T) {
	shared := lintServer() + lintPolicy("closed", "podSelector: {}") + lintApp("job", "args: ['api:80']")
	before := lintFile(t, "old.yaml", shared+lintApp("web", ""))
	after := lintFile(t, "new.yaml", lintClient("http://api")+shared)
	for _, format := range []string{"text", "markdown", "json"} {
		code, stdout, stderr := runKith(t, "policy", "diff", "-o", format, before, after)
		if code != 0 || strings.Count(stdout, "AddressDenied") != 1 || !strings.Contains(stdout, "API_URL") {
			t.Errorf("%s: got exit code %d, want 0 and only the finding for web\n%s%s", format, code, stdout, stderr)
		}
	}
}

// startClusterWithoutKith serves the objects to a user who may read only the namespace shop. Kith is not installed.
func startClusterWithoutKith(t *testing.T, input string, overrides map[string]any) (kubeconfig string) {
	t.Helper()
	responses := map[string]any{
		"/apis":                          metav1.APIGroupList{Groups: []metav1.APIGroup{{Name: "apps", Versions: []metav1.GroupVersionForDiscovery{{GroupVersion: "apps/v1", Version: "v1"}}}}},
		"/apis/apps/v1":                  metav1.APIResourceList{APIResources: []metav1.APIResource{{Name: "deployments"}}},
		"/apis/policy.networking.k8s.io": metav1.APIGroup{},
		"/api/v1/namespaces/shop":        parseLintObjects(t, lintObject("v1", "Namespace", "shop", ""))[0].Object,
	}
	for kind, path := range map[string]string{
		"Pod": "/api/v1/*/pods", "Service": "/api/v1/*/services", "Deployment": "/apis/apps/v1/*/deployments", "NetworkPolicy": "/apis/networking.k8s.io/v1/*/networkpolicies",
	} {
		items := []any{}
		for _, o := range parseLintObjects(t, input) {
			if o.GetKind() == kind {
				items = append(items, o.Object)
			}
		}
		responses[strings.Replace(path, "*", "namespaces/shop", 1)] = map[string]any{"apiVersion": "v1", "kind": kind + "List", "items": items}
	}
	maps.Copy(responses, overrides)
	return fakeAPIServer(t, http.StatusForbidden, responses)
}

func TestLintReadsAClusterWithTheRightsOfOneNamespace(t *testing.T) {
	kubeconfig := startClusterWithoutKith(t, lintServer()+lintClient("http://api")+lintPolicy("closed", "podSelector: {}"), nil)
	code, stdout, stderr := runKith(t, "policy", "lint", "-n", "shop", "--kubeconfig", kubeconfig)
	for _, want := range []string{"AddressDenied: Deployment shop/web", "objects outside namespace shop, configmaps"} {
		if code != 1 || strings.Count(stdout, want) != 1 {
			t.Errorf("got exit code %d, want 1 and %q once\n%s%s", code, want, stdout, stderr)
		}
	}
	if code, _, _ := runKith(t, "policy", "lint", "-n", "other", "--kubeconfig", kubeconfig); code != 2 {
		t.Errorf("got exit code %d for a forbidden namespace, want 2", code)
	}
}

func TestLintCountsAClustersClusterRoleUnlessItIsKnownToPermitNoRequest(t *testing.T) {
	const rbac = "rbac.authorization.k8s.io/v1"
	list := func(item string) json.RawMessage {
		return json.RawMessage(`{"apiVersion": "v1", "kind": "List", "items": [{"apiVersion": "` + rbac + `", ` + item + `}]}`)
	}
	responses := map[string]any{
		"/apis":         metav1.APIGroupList{Groups: []metav1.APIGroup{{Name: path.Dir(rbac), Versions: []metav1.GroupVersionForDiscovery{{GroupVersion: rbac, Version: "v1"}}}}},
		"/apis/" + rbac: metav1.APIResourceList{APIResources: []metav1.APIResource{{Name: "rolebindings"}, {Name: "clusterroles"}}},
		"/apis/" + rbac + "/rolebindings": list(`"kind": "RoleBinding", "metadata": {"name": "b", "namespace": "shop"},
			"roleRef": {"kind": "ClusterRole", "name": "r"}, "subjects": [{"kind": "ServiceAccount", "name": "web"}]`),
	}
	command := func() string {
		pod := lintObject("v1", "Pod", "web", "spec: {serviceAccountName: web, containers: [{name: c}]}")
		return "policy lint -n shop --kubeconfig " + startClusterWithoutKith(t, pod+lintPolicy("dns", "podSelector: {}, egress: [{ports: [{port: 53, protocol: UDP}, {port: 53}]}]"), responses)
	}
	checkOutput(t, command(), exitDifferent, "APIServerDenied", "clusterroles")
	responses["/apis/"+rbac+"/clusterroles"] = list(`"kind": "ClusterRole", "metadata": {"name": "r"}, "rules": [{"verbs": ["use"]}]`)
	checkOutput(t, command(), exitReady, "No findings", "!clusterroles")
}

func TestApplyShowsNewFindingsBeforeItContactsTheAgents(t *testing.T) {
	kubeconfig := startClusterWithoutKith(t, lintServer()+lintClient("http://api")+lintPolicy("p", "podSelector: {}, ingress: [{}]"), nil)
	_, stdout, stderr := runKith(t, "policy", "apply", "--kubeconfig", kubeconfig, "-f", lintFile(t, "p.yaml", lintPolicy("p", "podSelector: {}")))
	if want := "This change introduces 1 lint finding:\n\nAddressDenied"; !strings.Contains(stdout, want) {
		t.Errorf("got %s%s, want %q", stdout, stderr, want)
	}
}

func TestLintDoesNotPassUnreadInputSilently(t *testing.T) {
	checkOutput(t, "policy lint "+lintFile(t, "empty.yaml", ""), exitUsage, "no policy")
	mistyped := strings.Replace(lintApp("web", ""), "Deployment", "Deployment.", 1)
	checkOutput(t, "policy lint "+lintFile(t, "web.yaml", mistyped), exitReady, "workloads of an unknown form")
}

func TestLintPredictsNoDenialIfAnotherPluginsPoliciesAreForbidden(t *testing.T) {
	input := lintServer() + lintPolicy("p", "podSelector: {}") + lintObject("v1", "Service", "b", "spec: {type: LoadBalancer, selector: {app: api}, ports: [{port: 80}]}")
	kubeconfig := startClusterWithoutKith(t, input, map[string]any{
		"/apis":              metav1.APIGroupList{Groups: []metav1.APIGroup{{Name: "cilium.io", Versions: []metav1.GroupVersionForDiscovery{{GroupVersion: "cilium.io/v2", Version: "v2"}}}}},
		"/apis/cilium.io/v2": metav1.APIResourceList{APIResources: []metav1.APIResource{{Name: "ciliumnetworkpolicies"}}},
	})
	checkOutput(t, "policy lint -n shop --kubeconfig "+kubeconfig, exitReady, "another plugin's policies")
}

func TestApplyDoesNotWaitForLintWithoutLimit(t *testing.T) {
	endless := map[string]any{"apiVersion": "v1", "kind": "List", "metadata": map[string]any{"continue": "more"}, "items": []any{}}
	kubeconfig := startClusterWithoutKith(t, "", map[string]any{"/api/v1/configmaps": endless})
	_, _, stderr := runKith(t, "policy", "apply", "--kubeconfig", kubeconfig, "--request-timeout=500ms", "-f", lintFile(t, "p.yaml", lintPolicy("p", "podSelector: {}")))
	if want := "the policies were not linted"; !strings.Contains(stderr, want) {
		t.Errorf("got %s, want %q", stderr, want)
	}
}

func TestDiffDoesNotRepeatAFindingOfARenamedConfigMap(t *testing.T) {
	version := func(name string) string {
		return lintFile(t, "all.yaml", lintServer()+lintPolicy("closed", "podSelector: {}")+
			lintApp("web", "envFrom: [{configMapRef: {name: "+name+"}}]")+lintObject("v1", "ConfigMap", name, "data: {API_HOST: api}"))
	}
	if code, stdout, stderr := runKith(t, "policy", "diff", version("c-1"), version("c-2")); code != 0 || strings.Contains(stdout, "AddressDenied") {
		t.Errorf("got exit code %d, want 0 and no finding\n%s%s", code, stdout, stderr)
	}
}

func TestLintSuggestsNarrowFixesAndNamesWhatIsUnknown(t *testing.T) {
	const podSpec = "spec: {containers: [{name: c, args: ['api:80']}]}"
	closed := lintPolicy("closed", "podSelector: {}")
	admits := func(label string) string {
		return lintPolicy("p", "podSelector: {}, ingress: [{from: [{namespaceSelector: {matchLabels: {"+label+"}}}], ports: [{port: 8080}]}]")
	}
	metrics := lintObject("v1", "Service", "m", "spec: {selector: {app: api}, ports: [{name: metrics, port: 9090}]}")
	silenced := strings.Replace(lintApp("a", "args: ['api:80']"), "}", ", annotations: {kith.network/lint-ignore: DNSDenied}}", 1)
	for _, tt := range []struct{ input, want string }{
		{closed + lintObject("batch/v1", "Job", "j", "spec: {template: {"+podSpec+"}}"), "{matchLabels: {job-name: j}}"},
		{closed + lintObject("batch/v1", "CronJob", "j", "spec: {jobTemplate: {spec: {template: {"+podSpec+"}}}}"), "Fix: give the pods of shop/j a label"},
		{closed + lintObject("v1", "Pod", "p", podSpec), "Fix: give the pods of shop/p a label"},
		{lintClient("db.data.svc:5432") + lintPolicy("data/closed", "podSelector: {}"), "all pods of namespace data"},
		{metrics + admits("kubernetes.io/metadata.name: monitoring"), "from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]"},
		{silenced + lintClient("api:80") + lintPolicy("p", "podSelector: {}, policyTypes: [Egress]"), "keeps shop/web from reaching DNS"},
		{lintPolicy("p", "podSelector: {}, policyTypes: [Ingress], egress: [{ports: [{port: 80}]}]"), "lose all egress"},
		{lintPolicy("p", "podSelector: {}, egress: [{to: [{ipBlock: {cidr: 10.96.0.1/32}}]}]"), "EndpointSlice default/kubernetes"},
		{lintClient("api:80") + lintAPIIngress("{ports: [{port: 9090}]}"), "from: [{podSelector: {matchLabels: {app: web}}}]"},
		{admits("name: edge"), "whether a namespace has the label name=edge"},
		{lintPolicy("p", "podSelector: {matchLabels: {app: database}}"), "select no pod in the input: shop/p"},
		{closed + lintApp("web", "envFrom: [{configMapRef: {name: c}}]"), "ConfigMaps that are not in the input: shop/c"},
	} {
		if _, stdout, stderr := runKith(t, "policy", "lint", "-f", lintFile(t, "all.yaml", lintServer()+tt.input)); !containsText(stdout, tt.want) {
			t.Errorf("want %q, got\n%s%s", tt.want, stdout, stderr)
		}
	}
}
