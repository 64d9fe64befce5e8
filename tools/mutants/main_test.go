package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestEveryMutantAppliesAndRefersToExistingTest checks that every mutant has a unique name, can be applied, and refers
// to a test that exists. Whether that test catches the mutant is checked only by the much slower mutants stage.
func TestEveryMutantAppliesAndRefersToExistingTest(t *testing.T) {
	root, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	names := map[string]bool{}
	for _, m := range allMutants() {
		if names[m.name] {
			t.Errorf("duplicate mutant name %q", m.name)
		}
		names[m.name] = true
		if name, _, _ := strings.Cut(m.test, "/"); !hasTest(t, filepath.Join(root, m.pkg), name) {
			t.Errorf("%s: test %s not found in %s", m.name, name, m.pkg)
		}
	}
	if _, err := prepareBinaries(root, t.TempDir(), allMutants()); err != nil {
		t.Error(err)
	}
}

// TestMutatedFunctionKeepsOriginalBodyAfterMutants checks that the generated source has a function's mutated copies
// first, followed by its original body.
func TestMutatedFunctionKeepsOriginalBodyAfterMutants(t *testing.T) {
	path := filepath.Join(t.TempDir(), "a.go")
	text := "package a\n\nfunc (t T) size(n int) (int, error) {\n\treturn n + 1, nil\n}\n\nfunc end() { stop(now) }\n"
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	s, err := readSource(path)
	if err != nil {
		t.Fatal(err)
	}
	s.mutants = []mutant{{name: "less", right: "+ 1", wrong: "- 1"}, {name: "late", right: "now", wrong: ""}, {name: "more", right: "1", wrong: "2"}}
	want := `package a

func (t T) size(n int) (int, error) {if KITH_MUTANT == "less" { return func() (int, error) /*line a.go (less):3:37*/{
	return n - 1, nil
}() }; if KITH_MUTANT == "more" { return func() (int, error) /*line a.go (more):3:37*/{
	return n + 2, nil
}() }; /*line a.go:3:38*/
	return n + 1, nil
}

func end() {if KITH_MUTANT == "late" { func() /*line a.go (late):7:12*/{ stop() }(); return }; /*line a.go:7:13*/ stop(now) }
`
	if got := strings.ReplaceAll(s.textWithMutants(), path, "a.go"); got != want {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
}

func hasTest(t *testing.T, dir, name string) bool {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(dir, "*_test.go"))
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range files {
		text, err := os.ReadFile(f)
		if err != nil {
			t.Fatal(err)
		}
		if strings.Contains(string(text), "\nfunc "+name+"(") {
			return true
		}
	}
	return false
}
