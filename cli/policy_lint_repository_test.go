package cli

import (
	"os"
	"strings"
	"testing"
	"testing/fstest"
)

// These tests need no renderer. e2e/internal/workflows has those with kubectl and helm.
func TestLintSplitsADirectoryThatCannotBeReadAsAWhole(t *testing.T) {
	apps, closed := lintServer()+lintClient("http://api"), lintPolicy("closed", "podSelector: {}")
	allow := lintPolicy("allow", "podSelector: {}, ingress: [{from: [{podSelector: {}}]}]")
	const template = "---\napiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata:\n  namespace: shop\n  name: {{ .Values.name }}\n"
	otherVersion := strings.Replace(apps, "name: c,", "name: d,", 1)
	for name, tt := range map[string]struct {
		files map[string]string
		code  int
		want  []string
	}{
		"a finding of all alternatives appears once": {
			map[string]string{"apps/a.yaml": apps, "dev/p.yaml": closed, "prod/p.yaml": lintPolicy("closed", "podSelector: {}, ingress: []")},
			1, []string{"apps/a.yaml:6: AddressDenied", "(isolated by NetworkPolicy closed)\n  Fix", "1 finding in 1 policy", "as alternatives: dev, prod"},
		},
		"a finding of one alternative names it": {
			map[string]string{"apps/a.yaml": apps, "dev/p.yaml": strings.Replace(allow, "allow", "closed", 1), "prod/p.yaml": closed},
			1, []string{"Only in: prod\n"},
		},
		"the allowing policy is in another group": {
			map[string]string{"new/shop/a.yaml": apps, "old/a.yaml": otherVersion + allow, "policies/p.yaml": closed},
			0, []string{"the objects of another alternative would remove: in new/shop"},
		},
		"two versions of a file share the rest of their directory": {
			map[string]string{"a.yaml": apps, "b.yaml": otherVersion, "p.yaml": closed},
			1, []string{"a.yaml:6: AddressDenied", "b.yaml:6: AddressDenied"},
		},
		"the isolating policy is in another group": {
			map[string]string{"new/a.yaml": apps, "old/a.yaml": otherVersion + closed + allow},
			0, []string{"shop: egress of api, web\n"},
		},
		"the allowing policy may be in a template": {
			map[string]string{"a.yaml": apps + closed, "t.yaml": template},
			0, []string{"files that are templates or invalid: t.yaml", "unread policies in namespace shop"},
		},
		"a template is for another namespace": {
			map[string]string{"a.yaml": apps + closed, "t.yaml": strings.Replace(template, "shop", "other", 1)},
			1, []string{"AddressDenied"},
		},
		"an invalid workload is named": {
			map[string]string{"a.yaml": apps + closed, "b.yaml": lintApp("other/job", "env: [{name: PASSWORD, value: 20240229}]")},
			1, []string{"AddressDenied", "invalid objects: b.yaml:2"},
		},
		"an invalid policy still fails": {
			map[string]string{"a.yaml": apps + closed, "b.yaml": lintPolicy("typo", "podSelector: {}, ingres: []")},
			2, []string{"Some policies are invalid, and were not checked. No findings in 1 policy", "b.yaml:2: NetworkPolicy shop/typo: spec.ingres: unknown field"},
		},
		"only unrendered parts have policies": {
			map[string]string{"a.yaml": apps, "k/kustomization.yaml": "resources: [p.yaml]", "k/p.yaml": closed},
			2, []string{"No policy was checked", "install kubectl or kustomize to render them): k"},
		},
		"nothing can be checked": {
			map[string]string{"c/Chart.yaml": "name: c", "c/templates/p.yaml": template},
			2, []string{"install helm 3.16 or later to render them): c"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			files := fstest.MapFS{}
			for name, text := range tt.files {
				files[name] = &fstest.MapFile{Data: []byte(text)}
			}
			t.Chdir(t.TempDir())
			t.Setenv("PATH", t.TempDir())
			if err := os.CopyFS(".", files); err != nil {
				t.Fatal(err)
			}
			code, stdout, stderr := runKith(t, "policy", "lint", "-f", ".")
			got := stdout + stderr
			if code != tt.code || strings.Contains(got, "20240229") {
				t.Errorf("got exit code %d, want %d and no password\n%s", code, tt.code, got)
			}
			for _, want := range tt.want {
				if !strings.Contains(got, want) {
					t.Errorf("got %s\nwant %q", got, want)
				}
			}
		})
	}
}

func TestLintFailsOnAnInvalidFileThatIsNamedBesideADirectory(t *testing.T) {
	invalid := lintFile(t, "a.yaml", lintApp("job", "ports: 1"))
	dir := strings.TrimSuffix(lintFile(t, "b.yaml", lintServer()), "b.yaml")
	if code, stdout, _ := runKith(t, "policy", "lint", "-f", dir, "-f", invalid); code != 2 || stdout != "" {
		t.Errorf("got exit code %d, want 2 and no report\n%s", code, stdout)
	}
}
