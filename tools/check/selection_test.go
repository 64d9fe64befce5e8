package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// TestTestsSelectedByStagesExist checks that every test that a stage selects by name exists. go test succeeds if -run
// matches nothing, so a renamed or moved test would otherwise silently stop running.
func TestTestsSelectedByStagesExist(t *testing.T) {
	guestPackages := []string{"overlay/wireguard", "policy/nft", "policy/internal/datapathtest", "cmd/kith-agent/internal/agent", "internal/nodefirewall/kernel"}
	checkPatternMatchesTests(t, guestTestPattern, guestPackages...)
	checkPatternMatchesTests(t, soakTestPattern, "e2e")
	checkPatternMatchesTests(t, meshSimulationPattern, "overlay/engine")

	selections := regexp.MustCompile(`"-run", "([^"]+)", "(\.[^"]*)"`).FindAllStringSubmatch(readSource(t, "tools/check/plan.go"), -1)
	if len(selections) < 10 {
		t.Fatalf("got %d literal -run patterns in plan.go, want at least 10", len(selections))
	}
	for _, s := range selections {
		checkPatternMatchesTests(t, s[1], s[2], filepath.Join("e2e", s[2]))
	}
}

// checkPatternMatchesTests requires that each alternative of a -run pattern matches a test in one of the directories.
func checkPatternMatchesTests(t *testing.T, pattern string, dirs ...string) {
	t.Helper()
	var source strings.Builder
	for _, dir := range dirs {
		files, err := filepath.Glob(filepath.Join("../..", dir, "*_test.go"))
		if err != nil {
			t.Fatal(err)
		}
		for _, file := range files {
			source.WriteString(readSource(t, strings.TrimPrefix(file, "../../")))
		}
	}
	for name := range strings.SplitSeq(strings.Trim(pattern, "^()$"), "|") {
		if !regexp.MustCompile(`(?m)^func ` + name + `\(`).MatchString(source.String()) {
			t.Errorf("%s matches no test in %v", name, dirs)
		}
	}
}

// readSource returns a file, given its path from the repository's root.
func readSource(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("../..", name))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// The harness refuses longer names, because it derives interface names from them.
func TestStagesUseValidClusterNames(t *testing.T) {
	names := regexp.MustCompile(`KITH_E2E_NAME=([^" ]*)`).FindAllStringSubmatch(readSource(t, "tools/check/plan.go"), -1)
	if len(names) == 0 {
		t.Fatal("got no cluster name in plan.go")
	}
	for _, name := range names {
		if !regexp.MustCompile(`^[a-z][a-z0-9]{0,7}$`).MatchString(name[1]) {
			t.Errorf("got the cluster name %q, want a letter and up to seven letters or digits", name[1])
		}
	}
}
