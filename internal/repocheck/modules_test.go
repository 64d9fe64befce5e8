package repocheck

import (
	"os"
	"regexp"
	"testing"
)

// TestRootAndE2EModulesUseSameVersions keeps builds fast. The root and e2e modules share many dependencies. If a
// dependency's version differs, it is compiled twice, along with everything that imports it.
func TestRootAndE2EModulesUseSameVersions(t *testing.T) {
	// flannel needs a newer release of the plugins than Kith can ship. Few packages import them.
	const mayDiffer = "github.com/containernetworking/plugins"
	ours, theirs := requiredVersions(t, "go.mod"), requiredVersions(t, "e2e/go.mod")
	for module, version := range ours {
		if other, ok := theirs[module]; ok && other != version && module != mayDiffer {
			t.Errorf("%s is %s in go.mod and %s in e2e/go.mod: go get %[1]s@VERSION in the module that is behind", module, version, other)
		}
	}
}

// TestModuleIsInstallable checks that go.mod has no exclude or replace directive, which go install PACKAGE@VERSION
// rejects.
func TestModuleIsInstallable(t *testing.T) {
	if directive := regexp.MustCompile(`(?m)^(exclude|replace)\b.*`).FindString(readFile(t, "go.mod")); directive != "" {
		t.Errorf("go.mod: remove %q, which breaks go install", directive)
	}
}

// requiredVersions returns the version of each module that a go.mod requires.
func requiredVersions(t *testing.T, file string) map[string]string {
	t.Helper()
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	all := map[string]string{}
	for _, m := range regexp.MustCompile(`(?m)^(?:require)?\s+(\S+) (v\S+)`).FindAllStringSubmatch(string(b), -1) {
		all[m[1]] = m[2]
	}
	if len(all) < 20 {
		t.Fatalf("%s: only %d modules found", file, len(all))
	}
	return all
}
