package cli

import (
	"os"
	"strings"
	"testing"
	"testing/fstest"
)

// lintTree runs lint without renderers on the directory "repo" among the files. A text that starts with "->" is a link.
func lintTree(t *testing.T, files map[string]string, flags ...string) (code int, output string) {
	t.Helper()
	tree := fstest.MapFS{}
	for name, text := range files {
		tree[name] = &fstest.MapFile{Data: []byte(text)}
		if target, isLink := strings.CutPrefix(text, "->"); isLink {
			tree[name] = &fstest.MapFile{Data: []byte(target), Mode: os.ModeSymlink}
		}
	}
	t.Chdir(t.TempDir())
	t.Setenv("PATH", t.TempDir())
	if err := os.CopyFS(".", tree); err != nil {
		t.Fatal(err)
	}
	code, stdout, stderr := runKith(t, append([]string{"policy", "lint", "-f", "repo"}, flags...)...)
	return code, stdout + stderr
}

func TestLintFailsOnAnInvalidPolicyAmongValidOnes(t *testing.T) {
	const head = "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: p}\n"
	const valid = head + "spec: {podSelector: {}}\n"
	for name, files := range map[string]map[string]string{
		"a variable in an annotation": {"repo/b.yaml": strings.Replace(head, "p}", "p, annotations: {a: DB_HOST}}", 1) + "spec: {ingres: []}"},
		"a variable in a comment":     {"repo/b.yaml": head + "spec: { # apply with -n $NAMESPACE\n"},
		"a misspelled kind":           {"repo/b.yaml": strings.Replace(valid, "Policy", "policy", 1)},
		"no kind":                     {"repo/b.yaml": strings.Replace(valid, "kind: NetworkPolicy\n", "", 1)},
		"an indented kind":            {"repo/b.yaml": strings.Replace(valid, "kind", " kind", 1)},
		"JSON":                        {"repo/b.json": "{\n  \"kind\": \"NetworkPolicy\"\n  \"apiVersion\": \"networking.k8s.io/v1\"\n}"},
		"a firewall":                  {"repo/b.yaml": "apiVersion: kith.network/v1alpha1\nkind: NodeFirewall\nmetadata: {name: f}\nspec: {ingres: []}"},
		"in a kustomization":          {"repo/k/b.yaml": head + "spec: {\n", "repo/k/kustomization.yaml": "resources: [b.yaml]"},
		"one name for other pods":     {"repo/b.yaml": lintPolicy("closed", "podSelector: {matchLabels: {app: api}}")},
	} {
		t.Run(name, func(t *testing.T) {
			files["repo/a.yaml"] = lintServer() + lintPolicy("closed", "podSelector: {}")
			if code, got := lintTree(t, files); code != 2 || !strings.Contains(got, "No findings in 1 policy") {
				t.Errorf("got exit code %d, want 2 after the report\n%s", code, got)
			}
		})
	}
}

func TestLintSaysWhatTheSplitOfADirectoryLeavesUnknown(t *testing.T) {
	apps, closed := lintServer()+lintClient("http://api"), lintPolicy("closed", "podSelector: {}")
	allow := lintPolicy("allow", "podSelector: {}, ingress: [{from: [{podSelector: {}}]}]")
	settings := func(value string) string { return lintObject("v1", "ConfigMap", "settings", "data: {a: "+value+"}") }
	for name, tt := range map[string]struct {
		files map[string]string
		want  string
	}{
		"a selector is for a workload of another group": {map[string]string{
			"repo/a/a.yaml": lintApp("orders", "") + settings("a"), "repo/b/a.yaml": lintApp("order", "") + settings("b"),
			"repo/p.yaml": lintPolicy("orders", "podSelector: {matchLabels: {app: orders}}"),
		}, "findings that the objects of another alternative would remove: in repo/b"},
		"only another group has policies": {
			map[string]string{"repo/dev/a.yaml": apps, "repo/prod/a.yaml": apps + closed + allow},
			"workloads that only the policies of another alternative isolate: in repo/dev",
		},
		"nothing says which alternatives belong together": {map[string]string{
			"repo/a/dev/a.yaml": apps, "repo/a/prod/a.yaml": strings.ReplaceAll(apps, "8080", "81"),
			"repo/net/test/p.yaml": lintAPIIngress(""), "repo/net/live/p.yaml": lintAPIIngress("{}"),
		}, "parts that may belong to repo/a/dev, but were not checked with it: repo/net/live, repo/net/test"},
		"a template may isolate the workloads": {
			map[string]string{"repo/a.yaml": apps + closed + allow, "repo/t.yaml": lintPolicy("t", "podSelector: {{ .Pods }}")},
			"which workloads are open, in namespace shop",
		},
		"the allowing policy is in a linked directory": {
			map[string]string{"repo/a.yaml": apps + closed, "common/p.yaml": allow, "repo/link": "->../common"},
			"linked directories: repo/link",
		},
		"a kustomization does not list a workload": {
			map[string]string{"repo/a.yaml": lintServer() + closed, "repo/k/web.yaml": lintClient("http://api")},
			"files that no kustomization lists: repo/k/web.yaml",
		},
		"a chart's values embed a policy": {
			map[string]string{"repo/a.yaml": apps + closed + allow, "repo/v.yaml": "extra:\n- apiVersion: networking.k8s.io/v1\n  kind: NetworkPolicy\n  spec: {podSelector: {}}"},
			"templates or invalid: repo/v.yaml",
		},
	} {
		t.Run(name, func(t *testing.T) {
			tt.files["repo/k/kustomization.yaml"] = "resources: []"
			if code, got := lintTree(t, tt.files); code != 0 || !strings.Contains(got, tt.want) {
				t.Errorf("got exit code %d, want 0 and %q\n%s", code, tt.want, got)
			}
		})
	}
}

func TestLintSuggestsNoReplacementThatBreaksAnotherAlternative(t *testing.T) {
	client := lintClient("http://api")
	code, got := lintTree(t, map[string]string{
		"repo/dev/a.yaml":  client + lintServer(),
		"repo/prod/a.yaml": client + strings.Replace(lintServer(), "8080", "80", 1),
		"repo/p.yaml":      lintAPIIngress("{from: [{podSelector: {}}], ports: [{port: 80}]}"),
	})
	if code != 1 || strings.Contains(got, "Fix: replace") || !strings.Contains(got, "Only in: repo/dev\n  Fix: correct the policy in a way") {
		t.Errorf("got exit code %d, want 1 and advice instead of an edit\n%s", code, got)
	}
}
