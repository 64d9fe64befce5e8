package main

import (
	"os"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

// writeFakeModule writes a small source tree, and returns its directory. Every public name contains word, and every Go
// name and package path contains goName.
func writeFakeModule(t *testing.T, word, goName string) string {
	t.Helper()
	files, fill := fstest.MapFS{}, strings.NewReplacer("@", word, "%", goName)
	for name, text := range map[string]string{
		"%/api.go":                            "package %\nfunc F%() {}\ntype T% struct{ A% int `json:\"@\"` }\nvar _, _ = \"kith.network/@\", \"/v1/@\"",
		"%/metrics/metrics.go":                "package metrics\nvar _ = \"kith_@\"",
		"%/config/config.go":                  "package config\nvar _ = \"policy.@\"",
		"deploy/helm/kith/values.schema.json": `{"properties": {"image": {"properties": {"@": {}}}}}`,
	} {
		files[fill.Replace(name)] = &fstest.MapFile{Data: []byte(fill.Replace(text))}
	}
	dir := t.TempDir()
	if err := os.CopyFS(dir, files); err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestRenamedPublicNamesAreReportedButGoNamesAreNot(t *testing.T) {
	for word, want := range map[string][]string{
		"old": nil,
		"new": {"JSON field old", "annotation kith.network/old", "configuration key policy.old", "metric kith_old", "route /v1/old", "Helm value image.old"},
	} {
		released, checkout := writeFakeModule(t, "old", "before"), writeFakeModule(t, word, "after")
		var got []string
		for _, list := range []nameLister{publicNamesInLiterals, helmValues} {
			gone, err := removedNames(list, released, checkout)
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

func TestHelpParserIgnoresFlagsMentionedInProse(t *testing.T) {
	got := flagsInHelp("Use --prose.\nFlags:\n  -o, --output string   Format\n      --local   Here\n  -config file\n")
	if want := []string{"-o", "--output", "--local", "-config"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
