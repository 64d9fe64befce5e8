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
		"cli/main.go", "cli/manifest/file_list.go", "cli/manifest/unrendered.go",
		"cli/diffcmd/revision.go", "cli/lintcmd/lintreport/sarif.go", "cli/sysdump/archive.go", "internal/config/parse.go",
		"cli/manifest/lint_skipped.go",
		"cli/lintcmd/repository/chart.go", "cli/lintcmd/repository/groups.go", "cli/lintcmd/repository/kustomization_copy.go",
		"cli/lintcmd/repository/kustomize.go", "cli/lintcmd/repository/repository.go", "cli/lintcmd/repository/scan.go",
		"cli/lintcmd/repository/chart_templates.go", "cli/lintcmd/repository/destinations.go", "cli/lintcmd/repository/unlisted.go",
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
	if !slices.Contains(linked, "internal/config") {
		t.Errorf("got the CLI's packages %q, want config among them", linked)
	}
}
