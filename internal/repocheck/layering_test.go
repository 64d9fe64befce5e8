package repocheck

import (
	"slices"
	"strings"
	"testing"
)

// levels lists the top-level directories of the root module, lowest first.
var levels = [][]string{
	{"internal", "deploy"},
	{"overlay", "cni", "identity"},
	{"policy"},
	{"agent", "cli"},
	{"cmd", "examples"},
}

func topDirectory(dir string) string {
	top, _, _ := strings.Cut(dir, "/")
	return top
}

// levelOf returns the index in levels of a package, or -1.
func levelOf(dir string) int {
	return slices.IndexFunc(levels, func(level []string) bool { return slices.Contains(level, topDirectory(dir)) })
}

// TestDirectoriesImportOnlyLowerLevels ignores test files, which may wire any packages together.
func TestDirectoriesImportOnlyLowerLevels(t *testing.T) {
	for _, f := range productFiles(t) {
		if levelOf(f.dir) < 0 {
			t.Errorf("%s: %s is on no level: put the package into its feature's directory", f.name, topDirectory(f.dir))
			continue
		}
		for _, imported := range f.imports() {
			dir, inModule := strings.CutPrefix(imported, modulePrefix)
			if inModule && topDirectory(dir) != topDirectory(f.dir) && levelOf(dir) >= levelOf(f.dir) {
				t.Errorf("%s imports %s, which is not on a lower level", f.name, dir)
			}
		}
	}
}

// TestArchitecturePageListsEveryFeature checks the directories in which a reader looks for a feature.
func TestArchitecturePageListsEveryFeature(t *testing.T) {
	section := pageSection(t, "ARCHITECTURE.md", "Packages")
	reported := map[string]bool{}
	for _, f := range productFiles(t) {
		parts := strings.Split(f.dir, "/")
		home := parts[0]
		if home == "policy" && len(parts) > 1 && parts[1] != "internal" {
			home += "/" + parts[1]
		}
		if !strings.Contains(section, "`"+home+"`") && !reported[home] {
			reported[home] = true
			t.Errorf("ARCHITECTURE.md does not list %s", home)
		}
	}
}
