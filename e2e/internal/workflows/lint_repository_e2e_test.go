//go:build e2e

package workflows

import (
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/fstest"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

// The manifests of an application whose client names its server on line 12 of shopApps.
const (
	shopApps = `apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - name: web
        env:
        - name: API_URL
          value: http://api:8080
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: api}
spec: {template: {metadata: {labels: {app: api}}, spec: {containers: [{name: api, ports: [{containerPort: 8080}]}]}}}
---
{apiVersion: v1, kind: Service, metadata: {name: api}, spec: {selector: {app: api}, ports: [{port: 8080}]}}
`
	shopDeny  = "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: deny}\nspec: {podSelector: {}}\n"
	shopAllow = "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: allow}\nspec: {podSelector: {}, ingress: [{from: [{podSelector: {}}]}]}\n"
	shopChart = "{apiVersion: v2, name: shop, version: 1.0.0}"
)

// repositoryCase is a repository, with what `kith policy lint -f .` must print. In its files, the test replaces
// SERVER with the URL of a server that must get no request, and PLUGIN with a program that must not run.
type repositoryCase struct {
	files map[string]string
	code  int
	want  []string
}

func overlaysWithDevClient() map[string]string {
	onlyWebToAPI := strings.NewReplacer("podSelector: {}}]", "podSelector: {matchLabels: {app: web}}}]", "podSelector: {},", "podSelector: {matchLabels: {app: api}},")
	return map[string]string{
		"base/kustomization.yaml": "resources: [apps.yaml, api.yaml]", "base/apps.yaml": shopApps, "base/api.yaml": onlyWebToAPI.Replace(shopAllow),
		"prod/kustomization.yaml": "{namespace: prod, resources: [../base]}",
		"dev/kustomization.yaml":  "{namespace: dev, resources: [../base, debug.yaml]}",
		"dev/debug.yaml":          "{apiVersion: v1, kind: Pod, metadata: {name: debug, labels: {app: debug}}, spec: {containers: [{name: c, args: ['api:8080']}]}}",
	}
}

// sharedBaseCases have a base that production uses, although lint does not render production.
func sharedBaseCases() map[string]repositoryCase {
	withProduction := func(name, text string) map[string]string {
		files := overlaysWithDevClient()
		delete(files, "prod/kustomization.yaml")
		return withFile(files, name, text)
	}
	const application = "{apiVersion: argoproj.io/v1alpha1, kind: Application, metadata: {name: prod, namespace: argocd}, spec: {source: {path: base}, destination: {%s}}}"
	const broken = "{resources: [../base], patches: [{patch: 'a: ['}]}"
	patch, advice := []string{"Fix: in a patch in dev, add to"}, []string{"Fix: correct the policies only for the environments that need it"}
	return map[string]repositoryCase{
		"a base whose other overlay fails": {withProduction("prod/kustomization.yaml", broken), 1, patch},
		"a base that Flux also deploys": {withProduction("flux.yaml",
			"{apiVersion: kustomize.toolkit.fluxcd.io/v1, kind: Kustomization, metadata: {name: prod, namespace: flux}, spec: {path: ./base}}"), 1, patch},
		"a base beside an unreadable kustomization":                 {withProduction("prod/kustomization.yaml", "resources: [../base"), 1, patch},
		"a base beside an unrelated template":                       {withProduction("skeleton/kustomization.yaml", "resources: [{{ x"), 1, patch},
		"a base that Argo CD also deploys, without a namespace":     {withProduction("argo.yaml", fmt.Sprintf(application, "")), 1, patch},
		"a base that Argo CD also deploys to a templated namespace": {withProduction("argo.yaml", fmt.Sprintf(application, "namespace: '${NS}'")), 1, patch},
		"a base whose only overlay is unreadable": {map[string]string{
			"base/kustomization.yaml": "resources: [all.yaml]", "base/all.yaml": shopApps + "---\n" + shopDeny, "prod/kustomization.yaml": "resources: [../base",
		}, 1, advice},
		"a base whose only overlay fails": {map[string]string{
			"base/kustomization.yaml": "resources: [all.yaml]", "base/all.yaml": shopApps + "---\n" + shopDeny, "prod/kustomization.yaml": broken,
		}, 1, advice},
	}
}

// unlistedCases have an application that works only if the policy "allow" is applied.
func unlistedCases() map[string]repositoryCase {
	with := func(entries string, files map[string]string) map[string]string {
		files["app/kustomization.yaml"], files["app/all.yaml"] = "resources:\n- all.yaml\n"+entries, shopApps+"---\n"+shopDeny
		return files
	}
	policySet := func(dir, kind string) map[string]string {
		return map[string]string{dir + "/kustomization.yaml": "{kind: " + kind + ", resources: [allow.yaml]}", dir + "/allow.yaml": shopAllow}
	}
	unlisted := func(path string) []string {
		return []string{"AddressDenied", "UnlistedPolicy: NetworkPolicy allow is not applied, because no kustomization lists " + path}
	}
	const flux = "{apiVersion: kustomize.toolkit.fluxcd.io/v1, kind: Kustomization, metadata: {name: a, namespace: flux}, spec: {path: ./app/net}}"
	applied := []string{"No findings in 2 policies.\n"}
	return map[string]repositoryCase{
		"an unlisted file":          {with("# - allow.yaml", map[string]string{"app/allow.yaml": shopAllow}), 1, unlisted("app/allow.yaml")},
		"an unlisted kustomization": {with("", policySet("app/net", "Kustomization")), 1, unlisted("app/net")},
		"an unlisted kustomization of others": {
			with("", withFile(policySet("app/net/web", "Kustomization"), "app/net/kustomization.yaml", "resources: [web]")), 1, unlisted("app/net"),
		},
		"a kustomization that is commented out": {with("# - ../net", policySet("net", "Kustomization")), 1, unlisted("net")},
		"a Component that is commented out":     {with("components:\n# - ../net", policySet("net", "Component")), 1, unlisted("net")},
		"a listed Component":                    {with("components: [net]", policySet("app/net", "Component")), 0, applied},
		"a kustomization beside another":        {with("", policySet("net", "Kustomization")), 0, applied},
		"a kustomization that Flux applies":     {withFile(with("", policySet("app/net", "Kustomization")), "flux.yaml", flux), 0, applied},
		"a policy beside a kustomization that only Argo CD applies": {map[string]string{
			"base/kustomization.yaml": "resources: [apps.yaml]", "base/apps.yaml": shopApps, "base/deny.yaml": shopDeny,
			"argo.yaml": "{apiVersion: argoproj.io/v1alpha1, kind: Application, metadata: {name: a}, spec: {source: {path: base, directory: {include: deny.yaml}}}}",
		}, 1, []string{"Fix: create this policy, and apply it only together with NetworkPolicy deny"}},
	}
}

func renderingCases() map[string]repositoryCase {
	return map[string]repositoryCase{
		"overlays": {map[string]string{
			"base/kustomization.yaml": "resources: [apps.yaml, deny.yaml]", "base/apps.yaml": shopApps, "base/deny.yaml": shopDeny,
			"open/kustomization.yaml": "kind: Component\nresources: [allow.yaml]", "open/allow.yaml": shopAllow,
			"overlays/dev/kustomization.yaml":   "{namespace: dev, resources: [../../base], components: [../../open]}",
			"overlays/stage/kustomization.yaml": "{namespace: stage, bases: [../../base]}",
			"overlays/prod/kustomization.yaml":  "{namespace: prod, resources: [../../base], patches: [{path: patch.yaml}]}",
			"overlays/prod/patch.yaml":          "{apiVersion: apps/v1, kind: Deployment, metadata: {name: web}, spec: {template: {spec: {containers: [{name: web, env: [{name: A, value: b}]}]}}}}",
		}, 1, []string{"base/apps.yaml:12: AddressDenied", "Only in: overlays/prod, overlays/stage\n", "in overlays/prod,", "in overlays/stage,", "1 finding in 4 policies", "Checked 6 workloads"}},
		"an overlay that deletes the base's policy": {map[string]string{
			"base/kustomization.yaml": "resources: [apps.yaml, deny.yaml]", "base/apps.yaml": shopApps, "base/deny.yaml": shopDeny,
			"stage/kustomization.yaml": "{namespace: stage, resources: [../base]}",
			"prod/kustomization.yaml":  "{namespace: prod, resources: [../base], patches: [{path: open.yaml}]}",
			"prod/open.yaml":           "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: deny}, $patch: delete}",
		}, 1, []string{"Fix: create this policy in stage,"}},
		"a rule that only one overlay needs": {overlaysWithDevClient(), 1, []string{"Fix: in a patch in dev, add to spec.ingress of NetworkPolicy dev/allow"}},
		"a rule that only one overlay of a cluster needs": {
			withFile(overlaysWithDevClient(), "kustomization.yaml", "resources: [dev, prod]"), 1, []string{"Fix: in a patch in the current directory, add to"}},
		"the base of an overlay that fails": {map[string]string{
			"base/kustomization.yaml": "resources: [all.yaml]", "base/all.yaml": shopApps + "---\n" + shopDeny,
			"prod/kustomization.yaml": "{resources: [../base], patches: [{patch: 'hunter2: ['}]}",
		}, 1, []string{"base/all.yaml:12: AddressDenied", "says why): prod"}},
		"the namespace of an Application": {map[string]string{
			"apps/kustomization.yaml": "resources: [apps.yaml]", "apps/apps.yaml": shopApps,
			"policies/deny.yaml": strings.Replace(shopDeny, "deny}", "deny, namespace: shop}", 1),
			"argo.yaml":          "{apiVersion: argoproj.io/v1alpha1, kind: Application, metadata: {name: a, namespace: argo}, spec: {source: {path: apps}, destination: {namespace: shop}}}",
		}, 1, []string{"AddressDenied: Deployment shop/web"}},
		"a chart beside policies": {map[string]string{
			"chart/Chart.yaml":          strings.Replace(shopChart, "}", ", dependencies: [{name: api, version: 1.0.0, repository: 'file://../api'}]}", 1),
			"chart/templates/apps.yaml": shopApps,
			"api/Chart.yaml":            strings.Replace(shopChart, "shop", "api", 1),
			"api/templates/deny.yaml":   strings.Replace(shopDeny, "deny", "local", 1),
			"policies/deny.yaml":        strings.Replace(shopDeny, "deny}", "deny, namespace: shop}", 1),
		}, 1, []string{"chart/templates/apps.yaml:2: AddressDenied", "in 2 policies", "Rendered: chart\n", "chart is release shop in namespace shop"}},
		"a local chart that a kustomization installs": {map[string]string{
			"app/kustomization.yaml": "{namespace: shop, helmGlobals: {chartHome: ..}, helmCharts: [{name: chart, releaseName: store}]}",
			"chart/Chart.yaml":       shopChart, "chart/templates/apps.yaml": shopApps,
			"policies/a.yaml": strings.Replace(shopDeny, "deny}", "deny, namespace: shop}", 1),
			"policies/b.yaml": strings.Replace(shopDeny, "deny}", "deny, namespace: other}", 1),
		}, 1, []string{"AddressDenied: Deployment shop/web", "chart is release store in namespace shop"}},
		"policies that are off": {map[string]string{
			"Chart.yaml": shopChart, "values.yaml": "networkPolicy: {enabled: false}", "templates/apps.yaml": shopApps,
			"templates/deny.yaml": "{{ if .Values.networkPolicy.enabled }}\n" + shopDeny + "{{ end }}",
		}, 2, []string{"No policy was checked", "--set networkPolicy.enabled=true"}},
		"an allowing policy that is off": {map[string]string{
			"chart/Chart.yaml": shopChart, "chart/templates/apps.yaml": shopApps, "deny.yaml": shopDeny,
			"chart/templates/allow.yaml": "{{ if .Values.allow }}\n" + shopAllow + "{{ end }}",
		}, 0, []string{"No findings in 1 policy", "unread policies in namespace default"}},
		"a conversion webhook among a chart's CRDs": {map[string]string{
			"Chart.yaml": shopChart, "templates/all.yaml": shopApps + "---\n" + shopDeny,
			"crds/a.yaml": `{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: a}, spec: {versions: [{name: v1}, {name: v2}],
  conversion: {strategy: Webhook, webhook: {clientConfig: {service: {namespace: default, name: api, port: 8080}}}}}}`,
		}, 1, []string{"crds/a.yaml:1: WebhookDenied", "create this policy in templates, under the same conditions"}},
		"only an encrypted policy": {
			map[string]string{"Chart.yaml": shopChart, "templates/all.yaml": shopApps, "templates/a.yaml": "\x00GITCRYPT\x00\x01"}, 2, []string{"No policy was checked"}},
		"an encrypted template": {map[string]string{
			"Chart.yaml": shopChart, "templates/all.yaml": shopApps + "---\n" + shopDeny, "templates/more/a.yaml": "\x00GITCRYPT\x00\x01",
		}, 0, []string{"but 1 possible denial", "encrypted or unreadable files of charts: templates/more/a.yaml"}},
		"an encrypted Secret whose checksum a template uses": {map[string]string{
			"Chart.yaml": shopChart, "templates/secret.yaml": "\x00GITCRYPT\x00\x01",
			"templates/all.yaml": shopApps + "---\n" + shopDeny + `# {{ include (print $.Template.BasePath "/secret.yaml") . | sha256sum }}`,
		}, 1, []string{"AddressDenied", "of charts: templates/secret.yaml"}},
		"a chart that fails": {map[string]string{
			"Chart.yaml": shopChart, "templates/deny.yaml": shopDeny + `{{ fail "hunter2" }}`,
		}, 2, []string{"charts that do not render"}},
	}
}

func isolationCases() map[string]repositoryCase {
	const function = "{apiVersion: example.com/v1, kind: Function, metadata: {name: f, annotations: {config.kubernetes.io/function: 'exec: {path: PLUGIN}'}}}"
	return map[string]repositoryCase{
		"remote files": {map[string]string{
			"kustomization.yaml": "{namespace: shop, resources: [base]}", "base/all.yaml": shopApps + "---\n" + shopDeny,
			"base/kustomization.yaml": `
resources: [all.yaml, "SERVER/a.yaml?token=hunter2", "SERVER/org/repo.git//base"]
components: ["SERVER/org/repo.git//component"]
crds: [SERVER/crd.json]
openapi: {path: SERVER/openapi.json}
configurations: [SERVER/c.yaml]
patches: [{PATH: SERVER/p.yaml}, {patch: "{apiVersion: apps/v1, kind: Deployment, metadata: {name: remote}}"}]
patchesStrategicMerge: [SERVER/p.yaml]
patchesJson6902: [{path: SERVER/p.yaml, target: {kind: Deployment, name: web}}]
replacements: [{path: SERVER/r.yaml}]
transformers: [SERVER/t.yaml, "{apiVersion: builtin, kind: PatchTransformer, metadata: {name: t}, path: SERVER/p.yaml}"]
configMapGenerator: [{name: c, files: [a=SERVER/a], envs: [SERVER/b]}, {name: remote, behavior: merge}]
secretGenerator: [{name: s, files: [a=SERVER/a]}]`,
		}, 0, []string{"No findings in 1 policy", "remote or missing files of kustomizations: base", "unread policies in namespace shop"}},
		"plugins": {map[string]string{
			"kustomization.yaml": "{resources: [all.yaml], generators: [f.yaml], transformers: [f.yaml], validators: [f.yaml]}",
			"all.yaml":           shopApps + "---\n" + shopDeny, "f.yaml": function,
		}, 0, []string{"No findings in 1 policy", "plugins of kustomizations: ."}},
		"omissions that cannot allow the connection": {map[string]string{
			"kustomization.yaml": "{resources: [all.yaml], generators: [f.yaml], helmCharts: [{name: db, repo: SERVER}], configMapGenerator: [{name: c, envs: [.env]}]}",
			"all.yaml":           shopApps + "---\n" + shopDeny, "f.yaml": strings.Replace(function, "Function", "ksops", 1),
		}, 1, []string{"all.yaml:12: AddressDenied", "helmCharts of kustomizations: .", "generated ConfigMaps: ."}},
		"a chart with remote parts": {map[string]string{
			"Chart.yaml":         strings.Replace(shopChart, "}", ", dependencies: [{name: db, version: 1.0.0, repository: SERVER}]}", 1),
			"values.schema.json": `{"$ref": "SERVER/schema.json"}`,
			"templates/all.yaml": shopApps + "---\n" + shopDeny + `{{ if getHostByName "localhost" }}{{ fail "resolved" }}{{ end }}`,
		}, 1, []string{"templates/all.yaml:2: AddressDenied", "dependencies of charts"}},
	}
}

func TestLintRendersARepositoryWithoutSideEffects(t *testing.T) {
	bin := t.TempDir()
	fixture.RunCommand(t, fixture.RepoPath(t), nil, "go", "build", "-o", bin, "./cmd/kith")
	path := []string{filepath.Dir(fixture.ToolPath(t, "helm")), filepath.Dir(fixture.ToolPath(t, "kubectl")), os.Getenv("PATH")}
	var requests atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { requests.Add(1) }))
	defer server.Close()
	plugin := filepath.Join(bin, "plugin")
	fixture.MustDo(t, "write the plugin", os.WriteFile(plugin, []byte("#!/bin/sh\ntouch "+plugin+".ran\n"), 0o700))

	for _, cases := range []map[string]repositoryCase{renderingCases(), sharedBaseCases(), unlistedCases(), isolationCases(), capabilityCases(t), switchCases(), fluxCases(), schemaCases()} {
		for name, tt := range cases {
			dir, temp, files := t.TempDir(), t.TempDir(), fstest.MapFS{}
			for name, text := range tt.files {
				files[name] = &fstest.MapFile{Data: []byte(strings.NewReplacer("SERVER", server.URL, "PLUGIN", plugin).Replace(text))}
			}
			fixture.MustDo(t, "write the repository", os.CopyFS(dir, files))
			before := describeTree(t, dir)
			cmd := exec.CommandContext(t.Context(), filepath.Join(bin, "kith"), "policy", "lint", "-f", ".")
			cmd.Dir, cmd.Env = dir, append(os.Environ(), "PATH="+strings.Join(path, ":"), "TMPDIR="+temp)
			out, _ := cmd.CombinedOutput() // the exit code is checked below
			got := string(out)
			if code := cmd.ProcessState.ExitCode(); code != tt.code || strings.Contains(got, "hunter2") || strings.Contains(got, temp) {
				t.Errorf("%s: got exit code %d, want %d, and no password or temporary file\n%s", name, code, tt.code, got)
			}
			for _, want := range tt.want {
				if !strings.Contains(got, want) && !strings.Contains(fixture.UnwrapLines(got), want) {
					t.Errorf("%s: got %s\nwant %q", name, got, want)
				}
			}
			if after := describeTree(t, dir) + describeTree(t, temp); after != before {
				t.Errorf("%s: got the files\n%s\nwant\n%s", name, after, before)
			}
			if _, err := os.Stat(plugin + ".ran"); err == nil || requests.Load() > 0 {
				t.Fatalf("%s: got %d requests, and the plugin ran: %t; want neither", name, requests.Load(), err == nil)
			}
		}
	}
}

// TestRenderingErrorsHideNoMutant runs the CLI's test of unreadable files with the cases that need kubectl and Helm.
func TestRenderingErrorsHideNoMutant(t *testing.T) {
	const test = "TestUnreadableFilesNeverGiveAMutantTheReportOfItsOriginal"
	path := []string{filepath.Dir(fixture.ToolPath(t, "helm")), filepath.Dir(fixture.ToolPath(t, "kubectl")), os.Getenv("PATH")}
	env := []string{"PATH=" + strings.Join(path, ":"), "KITH_MUTATION_RENDERERS=1", "KITH_MUTATION_DOUBTS=100"}
	out := fixture.RunCommand(t, fixture.RepoPath(t), env, "go", "test", "-count=1", "-v", "-run", test, "./cli")
	if t.Log(out); !strings.Contains(out, "--- PASS: "+test) {
		t.Errorf("got no result of %s", test)
	}
}

// describeTree lists everything below a directory, with its size and time.
func describeTree(t *testing.T, dir string) (list string) {
	t.Helper()
	fixture.MustDo(t, "list the files", filepath.Walk(dir, func(name string, info fs.FileInfo, err error) error {
		if err == nil && name != dir {
			list += fmt.Sprintln(name, info.Size(), info.ModTime())
		}
		return err
	}))
	return list
}
