package repocheck

import (
	"path"
	"slices"
	"strings"
	"testing"
)

// TestCLIUsesFilepathOnlyForLocalFiles keeps path/filepath away from the paths of nodes. The CLI also runs on Windows,
// where filepath.Clean turns /opt/cni/bin into \opt\cni\bin, and filepath.IsAbs rejects it. Use package path instead.
func TestCLIUsesFilepathOnlyForLocalFiles(t *testing.T) {
	const module = "github.com/kithnet/kith/"
	// These files handle only paths on the machine that runs the CLI.
	localFiles := []string{
		"cmd/kith/main.go", "cmd/kith/manifest/file_list.go", "cmd/kith/manifest/unrendered.go",
		"cmd/kith/internal/impact/revision.go", "cmd/kith/internal/lintreport/sarif.go", "cmd/kith/internal/sysdump/archive.go", "config/parse.go",
		"cmd/kith/manifest/lint_skipped.go",
		"cmd/kith/internal/repository/chart.go", "cmd/kith/internal/repository/groups.go", "cmd/kith/internal/repository/kustomization_copy.go",
		"cmd/kith/internal/repository/kustomize.go", "cmd/kith/internal/repository/repository.go", "cmd/kith/internal/repository/scan.go",
		"cmd/kith/internal/repository/chart_templates.go", "cmd/kith/internal/repository/destinations.go",
		"internal/render/render.go",
	}
	files := map[string][]*goFile{}
	for _, f := range goFiles(t) {
		if !f.isTest {
			files[f.dir] = append(files[f.dir], f)
		}
	}
	linked := []string{"cmd/kith"}
	for i := 0; i < len(linked); i++ {
		for _, f := range files[linked[i]] {
			for _, name := range f.imports() {
				if dir, ok := strings.CutPrefix(name, module); ok && !slices.Contains(linked, dir) {
					linked = append(linked, dir)
				}
				if name == "path/filepath" && !slices.Contains(localFiles, path.Clean(f.name)) {
					t.Errorf("%s is part of the CLI and imports path/filepath: use path for a node's paths, or list the file if its paths are local", f.name)
				}
			}
		}
	}
	if !slices.Contains(linked, "config") {
		t.Errorf("got the CLI's packages %q, want config among them", linked)
	}
}
