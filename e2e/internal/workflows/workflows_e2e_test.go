//go:build e2e

package workflows

import (
	"path/filepath"
	"testing"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

func TestWorkflowsPassActionlint(t *testing.T) {
	files, err := filepath.Glob(fixture.RepoPath(t, ".github/workflows/*.yaml"))
	if err != nil || len(files) == 0 {
		t.Fatalf("found no workflows: %v", err)
	}
	fixture.RunCommand(t, fixture.RepoPath(t), nil, append([]string{fixture.ToolPath(t, "actionlint")}, files...)...)
}
