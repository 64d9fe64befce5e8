package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

// writeFakeModule writes a small source tree in which every public name contains word, and returns its directory.
func writeFakeModule(t *testing.T, word string) string {
	t.Helper()
	files := fstest.MapFS{}
	for name, text := range map[string]string{
		"go.mod":                              "module example.com/m\ngo 1.26\n",
		"api/api.go":                          "package api\nfunc F@() {}\ntype T struct{ A int `json:\"@\"` }\nvar _, _ = \"kith.network/@\", \"/v1/@\"",
		"internal/free/free.go":               "package free\nfunc F@() {}",
		"metrics/metrics.go":                  "package metrics\nvar _ = \"kith_@\"",
		"config/config.go":                    "package config\nvar _ = \"policy.@\"",
		"deploy/helm/kith/values.schema.json": `{"properties": {"image": {"properties": {"@": {}}}}}`,
	} {
		files[name] = &fstest.MapFile{Data: []byte(strings.ReplaceAll(text, "@", word))}
	}
	dir := t.TempDir()
	if err := os.CopyFS(dir, files); err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestRenamedPublicNamesAreReportedAsRemoved(t *testing.T) {
	for word, want := range map[string][]string{
		"old": nil,
		"new": {"./api.Fold: removed", "JSON field old of example.com/m/api.T: removed", "annotation kith.network/old: removed",
			"configuration key policy.old: removed", "metric kith_old: removed", "route /v1/old: removed", "Helm value image.old: removed"},
	} {
		release, checkout := writeFakeModule(t, "old"), writeFakeModule(t, word)
		got, err := incompatibleGoChanges(release, checkout)
		if err != nil {
			t.Fatal(err)
		}
		for _, list := range []nameLister{publicNamesInLiterals, helmValues} {
			gone, err := removedNames(list, release, checkout)
			if err != nil {
				t.Fatal(err)
			}
			got = append(got, gone...)
		}
		if !slices.Equal(got, want) {
			t.Errorf("old to %s: got %q, want %q", word, got, want)
		}
	}
}

func TestRemovedTestOnlyPackageIsCompatible(t *testing.T) {
	release, checkout := writeFakeModule(t, "old"), writeFakeModule(t, "old")
	if err := os.WriteFile(filepath.Join(release, "checks_test.go"), []byte("package m_test\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got, err := incompatibleGoChanges(release, checkout); err != nil || len(got) > 0 {
		t.Errorf("got changes %q and error %v, want none", got, err)
	}
}

func TestHelpParserIgnoresFlagsMentionedInProse(t *testing.T) {
	got := flagsInHelp("Use --prose.\nFlags:\n  -o, --output string   Format\n      --local   Here\n  -config file\n")
	if want := []string{"-o", "--output", "--local", "-config"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
