package artifacts

import (
	"os"
	"testing"
	"testing/fstest"
)

func TestBuildTagChangesOnlyWithProgramSources(t *testing.T) {
	tag := func(changed string) string {
		files := fstest.MapFS{}
		for name, text := range map[string]string{
			"go.mod":           "module example.com/m\ngo 1.26\n",
			"cmd/kith/main.go": "package main\nimport _ \"example.com/m/lib\"\n",
			"lib/lib.go":       "package lib\nimport _ \"embed\"\n//go:embed page\nvar page string\n",
			"lib/lib_arm64.go": "package lib\n",
			"lib/lib_test.go":  "//go:build kernel\n\npackage lib\n",
			"lib/page":         "",
			"README.md":        "",
		} {
			if name == changed {
				text += "// changed\n"
			}
			files[name] = &fstest.MapFile{Data: []byte(text)}
		}
		root := t.TempDir()
		if err := os.CopyFS(root, files); err != nil {
			t.Fatal(err)
		}
		tag, err := buildTag(t.Context(), root)
		if err != nil {
			t.Fatal(err)
		}
		return tag
	}
	original := tag("")
	for name, differs := range map[string]bool{
		"go.mod": true, "lib/lib.go": true, "lib/lib_arm64.go": true, "lib/page": true, "lib/lib_test.go": false, "README.md": false,
	} {
		if got := tag(name); (got != original) != differs {
			t.Errorf("changing %s turns tag %s into %s", name, original, got)
		}
	}
}

func TestCurrentVersionDiffersFromRelease(t *testing.T) {
	if r := LatestRelease(); r.Version == KithVersion {
		t.Errorf("release %s already uses the tag %s, so nodes would keep its image: raise KithVersion", r.Commit, r.Version)
	}
}
