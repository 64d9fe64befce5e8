package manifest

import (
	"os"
	"strings"
	"testing"
)

func TestSkippedPathsThatMayHoldPoliciesAreNamed(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, name := range []string{"in/a.yaml", "in/.hidden/b.yaml", "in/c.yaml.tmpl", "in/D.YAML", "in/.git/e.yaml", "in/README.md", "common/f.yaml"} {
		writeFile(t, name, "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: a}\nspec: {podSelector: {}}\n")
	}
	writeFile(t, "in/.github/ci.yaml", "on: push\n")
	if err := os.Symlink("../common", "in/link"); err != nil {
		t.Fatal(err)
	}
	for paths, want := range map[string]string{
		"in":                    ": in/.hidden/b.yaml, in/D.YAML, in/c.yaml.tmpl, in/link",
		"in in/link in/.hidden": ": in/D.YAML, in/c.yaml.tmpl",
	} {
		found, err := Read(Source{Paths: strings.Fields(paths)})
		if err != nil || len(found.Omissions) != 1 || !strings.HasSuffix(found.Omissions[0], want) {
			t.Errorf("%s: got %q and error %v, want an omission that ends in %q", paths, found.Omissions, err, want)
		}
	}
}
