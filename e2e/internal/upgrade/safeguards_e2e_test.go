//go:build e2e

package upgrade

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

const nullLabelPolicy = "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: a}\nspec: {podSelector: {matchLabels: {app: }}}"

// kithObject returns an EgressGateway if the fields of the spec start with a subject, and otherwise a NodeFirewall.
func kithObject(name, spec string, topLevelLines ...string) string {
	kind := "NodeFirewall"
	if spec = strings.TrimSpace(spec); strings.HasPrefix(spec, "subject") {
		kind, spec = "EgressGateway", spec+" , destinations: [198.51.100.0/24], nodes: [a], addresses: [192.0.2.1]"
	} else if !strings.HasPrefix(spec, "nodeSelector") {
		spec += " , nodeSelector: {}"
	}
	return fmt.Sprintf("---\napiVersion: kith.network/v1alpha1\nkind: %s\nmetadata: {name: %s}\nspec: {%s}\n%s\n", kind, name, spec, strings.Join(topLevelLines, "\n"))
}

func TestAPIServerGuardsAgainstMistakes(t *testing.T) {
	fixture.SkipUnlessFull(t, "starts more API servers, one of them from conda-forge")
	t.Run("current", func(t *testing.T) { testGuards(t, startCurrentAPIServer(t)) })
	t.Run("oldest", func(t *testing.T) { testGuards(t, startOldestAPIServer(t)) })
}

func testGuards(t *testing.T, kubectl clusterTool) {
	root, err := artifacts.RepoRoot()
	fixture.Must(t, err)
	s := guardedServer{kubectl, root, filepath.Join(cmp.Or(os.Getenv("KITH_E2E_BUILD"), filepath.Join(root, "deploy")), "kith.yaml")}
	s.expect(t, accepted, "create -f "+s.manifest, "")
	// The API server loads admission policies asynchronously.
	s.awaitOutcome(t, warned("has no value"), "apply --dry-run=server -f -", nullLabelPolicy)
	t.Run("atomic values are stored as written", s.testAtomicValues)
	t.Run("null values are refused", s.testNullValues)
	t.Run("widening is refused or causes a warning", s.testWidening)
	t.Run("a trial may replace an earlier trial", s.testRepeatedTrial)
	t.Run("audit mode on a Namespace needs the permission to delete policies", s.testNamespaceMode)
	t.Run("emptying a field of a policy causes a warning", s.testEmptiedPolicies)
	t.Run("dropping a protective setting causes a warning", s.testDroppedSettings)
	t.Run("explicit refuses omissions", s.testExplicit)
	t.Run("Helm cannot empty a list silently", s.testHelm)
	t.Run("the largest object fits the cost limits", s.testLargestObject)
	t.Run("CRDs are kept until the uninstallation", s.testCRDs)
}

func (s guardedServer) testNullValues(t *testing.T) {
	s.awaitOutcome(t, accepted, "apply -f -", kithObject("old", `nodeSelector: {matchLabels: {a: ""}}`)+kithObject("old", "subject: {namespaces: {matchLabels: {a: b}}}"))
	for _, spec := range []string{
		"nodeSelector: {matchLabels: {a: }}",
		"nodeSelector: {matchLabels: }",
		"subject: {namespaces: {matchLabels: {a: b, c: }}}",
		"subject: {pods: {namespaceSelector: {matchExpressions: }, podSelector: {}}}",
		"subject: {pods: {namespaceSelector: {}, podSelector: {matchLabels: }}}",
		"ingress: [{from: , ports: [{port: 1}]}]",
		"management: {from: , ports: [1]}",
	} {
		for _, request := range [][2]string{{"create", "new"}, {"apply", "new"}, {"apply --server-side", "new"}, {"apply", "old"}} {
			s.expect(t, refused("has no value"), request[0]+" --dry-run=server -f -", kithObject(request[1], spec))
		}
	}
}

func (s guardedServer) testWidening(t *testing.T) {
	text, err := os.ReadFile(filepath.Join(s.root, "agent/widening/testdata/updates.txt"))
	fixture.Must(t, err)
	for i, line := range strings.Split(strings.TrimSpace(string(text)), "\n")[1:] {
		name, parts := fmt.Sprint("update-", i), strings.Split(line, "|")
		s.expect(t, accepted, "create -f -", kithObject(name, parts[0]))
		want := warned(strings.TrimSpace(parts[2]))
		want.fails = want.text == "all clients" || want.text == "all ports" || want.text == "management.from was removed"
		s.expect(t, want, "replace -f -", kithObject(name, parts[1]))
	}
	s.expect(t, accepted, "create -f -", kithObject("ssh", "management: {from: [192.0.2.0/24]}"))
	s.expect(t, refused("management.from was removed"), "patch nodefirewall ssh --type=merge --patch-file=/dev/stdin", "spec: {management: }")
	s.expect(t, accepted, "replace -f -", kithObject("ssh", `management: {from: [0.0.0.0/0, "::/0"]}`))
	s.expect(t, warned("management.from was removed"), "replace -f -", kithObject("ssh", "nodeSelector: {}"))
}

// testRepeatedTrial replaces the copy that an unconfirmed trial has left, which must not limit the next trial.
func (s guardedServer) testRepeatedTrial(t *testing.T) {
	onTrial := strings.NewReplacer("name: web-trial", "name: web-trial, annotations: {kith.network/trial: lapses}")
	restricted, open := kithObject("web-trial", "ingress: [{from: [192.0.2.0/24], ports: [{port: 1}]}]"), kithObject("web-trial", "ingress: [{ports: [{port: 1}]}]")
	s.expect(t, accepted, "create -f -", onTrial.Replace(restricted))
	s.expect(t, refused("all clients"), "replace -f -", open)
	s.expect(t, accepted, "replace -f -", onTrial.Replace(open))
}

func (s guardedServer) testNamespaceMode(t *testing.T) {
	const audited = `{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "%s", "annotations": {"kith.network/mode": "audit"}}}`
	for _, command := range []string{
		"create namespace shop", "create namespace other",
		"create clusterrole namespaces --verb=get,create,update,patch --resource=namespaces,namespaces/status,namespaces/finalize",
		"create clusterrolebinding namespaces --clusterrole=namespaces --user=labeler --user=owner",
		"-n shop create role policies --verb=delete --resource=networkpolicies", "-n shop create rolebinding policies --role=policies --user=owner",
	} {
		s.expect(t, accepted, command, "")
	}
	const annotate = "annotate --overwrite namespace shop "
	forbidden := refused("needs the permission to delete")
	s.awaitOutcome(t, accepted, "--as=owner --dry-run=server "+annotate+"kith.network/mode=audit", "")
	s.expect(t, accepted, "--as=labeler "+annotate+"kith.network/mode=enforce", "")
	for _, request := range []string{
		"replace -f -", "apply --server-side --force-conflicts -f -", "patch namespace shop --type=merge --patch-file=/dev/stdin",
		"replace --raw /api/v1/namespaces/shop/status -f -", "replace --raw /api/v1/namespaces/shop/finalize -f -",
	} {
		s.expect(t, forbidden, "--as=labeler "+request, fmt.Sprintf(audited, "shop"))
	}
	s.expect(t, forbidden, "--as=labeler create -f -", fmt.Sprintf(audited, "new"))
	s.expect(t, forbidden, "--as=labeler create -f -", strings.Replace(fmt.Sprintf(audited, "new-"), `"name"`, `"generateName"`, 1))
	s.expect(t, forbidden, "--as=owner replace -f -", fmt.Sprintf(audited, "other"))

	// Other changes of an audited Namespace, and the return to enforcement, need no such permission.
	s.expect(t, accepted, "--as=owner "+annotate+"kith.network/mode=audit", "")
	s.expect(t, accepted, "--as=labeler "+annotate+"team=a", "")
	s.expect(t, accepted, "--as=labeler "+annotate+"kith.network/mode-", "")
}

func (s guardedServer) testEmptiedPolicies(t *testing.T) {
	const (
		namespaced = `{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: p}, spec: {podSelector: {matchLabels: {s: a}},
  ingress: [{from: [{podSelector: {matchLabels: {p: a}}}], ports: [{port: 1}]}]}}`
		clusterWide = `{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy, metadata: {name: p}, spec: {tier: Admin, priority: 1,
  subject: {namespaces: {matchLabels: {s: a}}}, egress: [{action: Accept, to: [{pods: {namespaceSelector: {}, podSelector: {matchLabels: {p: a}}}}]}]}}`
	)
	s.expect(t, accepted, "create -f -", "---\n"+namespaced+"\n---\n"+clusterWide)
	emptied := warned("now matches everything")
	for _, tt := range []struct {
		object, before, after string
		want                  outcome
	}{
		{namespaced, "{p: a}", "null", emptied},
		{namespaced, "{s: a}", "null", emptied},
		{namespaced, "[{podSelector: {matchLabels: {p: a}}}]", "null", emptied},
		{namespaced, "[{port: 1}]", "null", emptied},
		{namespaced, "from: [", "from: [{namespaceSelector: {}}, ", accepted},
		{clusterWide, "{p: a}", "null", emptied},
		{clusterWide, "{s: a}", "{s: null}", emptied},
		{clusterWide, "{p: a}", "{p: b}", accepted},
	} {
		s.expect(t, tt.want, "replace --dry-run=server -f -", "---\n"+strings.Replace(tt.object, tt.before, tt.after, 1))
	}
	s.expect(t, warned("has no value"), "apply --dry-run=server -f -", strings.Replace(nullLabelPolicy, "{app: }", "", 1))
}

func (s guardedServer) testDroppedSettings(t *testing.T) {
	const patch = "patch -n kith-system configmap kith --patch-file=/dev/stdin"
	s.expect(t, accepted, patch, `data: {kith.yaml: "encryptNodes: true\npolicy:\n  tenantAudit: false"}`)
	s.awaitOutcome(t, warned("omits encryptNodes"), patch+" --dry-run=server", `data: {kith.yaml: "# encryptNodes: false"}`)
	s.expect(t, warned("omits tenantAudit"), patch+" --dry-run=server", `data: {kith.yaml: "encryptNodes: true"}`)
	s.expect(t, accepted, patch, `data: {kith.yaml: "{encryptNodes: false, policy: {tenantAudit: true}}"}`)
	s.expect(t, accepted, patch, `data: {kith.yaml: "honorForwardRules: true"}`)
	s.expect(t, accepted, patch, `data: {kith.yaml: ""}`) // the default is the protection
	omitted := warned("omits encryptNodes")
	for config, want := range map[string]outcome{
		`encryptNodes: "True"`:                 omitted,
		"'encryptNodes' : TRUE":                omitted,
		"encryptNodes: # false\n  !!bool true": omitted,
		`{"encryptNodes": "False"}`:            accepted,
	} {
		s.expect(t, accepted, patch, fmt.Sprintf("data: {kith.yaml: %q}", config))
		s.expect(t, want, patch+" --dry-run=server", `data: {kith.yaml: ""}`)
	}
}

// testExplicit sends merge patches, as Helm does.
func (s guardedServer) testExplicit(t *testing.T) {
	const (
		firewall = "nodeSelector: {matchLabels: {a: b}}, ingress: [{from: [192.0.2.0/24], ports: [{port: 1}]}]"
		gateway  = "subject: {pods: {namespaceSelector: {matchLabels: {a: b}}, podSelector: {matchLabels: {a: b}}}}"
	)
	s.expect(t, accepted, "create -f -", kithObject("plain", firewall)+kithObject("plain", gateway)+kithObject("strict", firewall, "explicit: true")+kithObject("strict", gateway, "explicit: true"))
	s.expect(t, warned("explicit was removed"), `patch --dry-run=server --type=merge -p {"explicit":null} nodefirewall strict`, "")
	for _, tt := range []struct{ kind, patch, all string }{
		{"nodefirewall", "{nodeSelector: {matchLabels: {a: }}}", "nodes"},
		{"nodefirewall", "{ingress: [{from: , ports: [{port: 1}]}]}", "clients"},
		{"nodefirewall", "{ingress: [{from: [192.0.2.0/24], ports: }]}", "ports"},
		{"egressgateway", "{subject: {pods: {namespaceSelector: {matchLabels: }}}}", "namespaces"},
		{"egressgateway", "{subject: {pods: {podSelector: {matchLabels: {a: }}}}}", "pods"},
	} {
		patch := "patch --dry-run=server --type=merge --patch-file=/dev/stdin " + tt.kind
		s.expect(t, outcome{fails: tt.all == "clients" || tt.all == "ports", text: "all " + tt.all}, patch+" plain", "spec: "+tt.patch)
		s.expect(t, refused("explicit is set"), patch+" strict", "spec: "+tt.patch)
		if tt.all != "clients" {
			s.expect(t, warned("all "+tt.all), patch+" strict", "matchAll: ["+tt.all+"]\nspec: "+tt.patch)
			s.expect(t, warned("all "+tt.all), patch+" plain", "matchAll: ["+tt.all+"]\nspec: "+tt.patch)
		}
	}
}

func (s guardedServer) testHelm(t *testing.T) {
	fixture.SkipUnlessFull(t, "needs Helm")
	chart := t.TempDir()
	fixture.Must(t, os.Mkdir(filepath.Join(chart, "templates"), 0o755))
	fixture.Must(t, os.WriteFile(filepath.Join(chart, "Chart.yaml"), []byte("apiVersion: v2\nname: web\nversion: 1.0.0"), 0o644))
	template := kithObject("helm", "ingress: [{from: {{ .Values.clients }} , ports: [{port: 1}]}]", "explicit: {{ .Values.explicit }}", "matchAll: [nodes]")
	fixture.Must(t, os.WriteFile(filepath.Join(chart, "templates", "web.yaml"), []byte(template), 0o644))
	s.path = condaProgram(t, helm3Package, "helm")
	s.expect(t, refused("has no value"), "install --atomic web "+chart+" --set=explicit=false", "")
	s.expect(t, accepted, "install web "+chart+" --set=explicit=true,clients={192.0.2.0/24}", "")
	s.expect(t, refused("explicit is set"), "upgrade web "+chart+" --set=explicit=true", "")
	s.expect(t, refused("all clients"), "upgrade web "+chart+" --set=explicit=false", "")
}

func (s guardedServer) testLargestObject(t *testing.T) {
	firewall := func(cidrs, port int) string {
		var rules []string
		for i := range 64 {
			rules = append(rules, fmt.Sprintf("{from: [%s], ports: [{port: %d}]}", strings.Repeat("198.51.100.128/25,", cidrs), port+i))
		}
		return kithObject("large", "ingress: ["+strings.Join(rules, ",")+"]", "explicit: true", "matchAll: [nodes]")
	}
	s.expect(t, accepted, "apply -f -", firewall(195, 100)) // fills the annotation of kubectl apply
	s.expect(t, accepted, "apply -f -", firewall(195, 200))
	s.expect(t, accepted, "replace -f -", firewall(312, 300))
}

func (s guardedServer) testCRDs(t *testing.T) {
	s.expect(t, accepted, "delete nodefirewalls,egressgateways --all --wait=false", "")
	s.expect(t, accepted, "create -f -", kithObject("web", "nodeSelector: {}"))
	all := []string{"egressgateways.kith.network", "nodefirewalls.kith.network", "traffichistories.kith.network", "clusternetworkpolicies.policy.networking.k8s.io"}
	kept := refused("the CRD was kept")
	for _, name := range all {
		s.expect(t, accepted, `wait --timeout=0 --for=jsonpath={.metadata.annotations.kustomize\.toolkit\.fluxcd\.io/prune}=disabled crd `+name, "")
		s.expect(t, kept, "delete --dry-run=server crd "+name, "")
	}
	s.expect(t, kept, "delete --raw /apis/apiextensions.k8s.io/v1/customresourcedefinitions?labelSelector=app.kubernetes.io/name=kith", "")
	s.expect(t, kept, `patch --type=json -p [{"op":"replace","path":"/spec/versions/0/served","value":false}] crd `+all[1], "")
	s.expect(t, accepted, "annotate crd "+all[0]+" kith.network/allow-deletion=true", "")
	s.expect(t, accepted, "delete crd "+all[0], "")
	s.expect(t, kept, "delete --ignore-not-found --wait=false -f "+s.manifest, "")
	s.expect(t, accepted, "get nodefirewall web", "")
	// The API server can take minutes to finalize a CRD whose storage it has not initialized yet.
	s.awaitOutcome(t, accepted, "delete --ignore-not-found --wait=false crd "+strings.Join(all, " "), "")
}

// guardedServer is an API server with Kith's manifest, and without controllers.
type guardedServer struct {
	clusterTool
	root     string // of the checkout
	manifest string
}

// outcome is the expected result of kubectl. If text is empty, kubectl must print no warning.
type outcome struct {
	fails bool
	text  string
}

var accepted = outcome{}

func warned(text string) outcome  { return outcome{text: text} }
func refused(text string) outcome { return outcome{fails: true, text: text} }

func (s guardedServer) check(t *testing.T, want outcome, args, stdin string) error {
	var stderr strings.Builder
	cmd := exec.CommandContext(t.Context(), s.path, append(strings.Fields(args), "--kubeconfig="+s.kubeconfig)...)
	cmd.Env = append(os.Environ(), "HOME="+filepath.Dir(s.kubeconfig))
	cmd.Stdin, cmd.Stderr = strings.NewReader(stdin), &stderr
	err := cmd.Run()
	got := stderr.String()
	if (err != nil) != want.fails || !strings.Contains(got, want.text) || want == accepted && strings.Contains(got, "Validation failed") {
		return fmt.Errorf("%s %.500s: got %.1000q (%v), want %+v", args, stdin, got, err, want)
	}
	return nil
}

func (s guardedServer) expect(t *testing.T, want outcome, args, stdin string) {
	t.Helper()
	if err := s.check(t, want, args, stdin); err != nil {
		t.Error(err)
	}
}

func (s guardedServer) awaitOutcome(t *testing.T, want outcome, args, stdin string) {
	t.Helper()
	poller := fixture.Poller{Timeout: 2 * time.Minute, Interval: time.Second}
	if err := poller.Until(t.Context(), func() error { return s.check(t, want, args, stdin) }); err != nil {
		t.Error(err)
	}
}
