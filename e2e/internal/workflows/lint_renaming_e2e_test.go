//go:build e2e

package workflows

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

func TestLintFindsTheSameWhateverTheDirectoriesAreCalled(t *testing.T) {
	bin := t.TempDir()
	fixture.RunCommand(t, fixture.RepoPath(t), nil, "go", "build", "-o", bin, "./cmd/kith")
	path := filepath.Dir(fixture.ToolPath(t, "kubectl")) + ":" + os.Getenv("PATH")
	// The overlays rename only their workloads, and share a namespace. Only one of them allows the connection.
	const rename = "patches: [{target: {kind: Deployment, name: web}, patch: '- {op: replace, path: /metadata/name, value: X-web}'}, " +
		"{target: {kind: Deployment, name: api}, patch: '- {op: replace, path: /metadata/name, value: X-api}'}]"
	for _, names := range [][2]string{{"overlays/dev", "overlays/prod"}, {"envs/dev", "envs/prod"}, {"z/open", "a/closed"}} {
		open, closed, dir := names[0], names[1], t.TempDir()
		files := fstest.MapFS{}
		for name, text := range map[string]string{
			"base/kustomization.yaml": "resources: [apps.yaml, deny.yaml]", "base/apps.yaml": shopApps, "base/deny.yaml": shopDeny,
			open + "/allow.yaml":           shopAllow,
			open + "/kustomization.yaml":   "{resources: [../../base, allow.yaml], " + strings.ReplaceAll(rename, "X", "one") + "}",
			closed + "/kustomization.yaml": "{resources: [../../base], " + strings.ReplaceAll(rename, "X", "two") + "}",
		} {
			files[name] = &fstest.MapFile{Data: []byte(text)}
		}
		fixture.MustDo(t, "write the repository", os.CopyFS(dir, files))
		cmd := exec.CommandContext(t.Context(), filepath.Join(bin, "kith"), "policy", "lint", "-f", ".")
		cmd.Dir, cmd.Env = dir, append(os.Environ(), "PATH="+path)
		out, _ := cmd.CombinedOutput() // the exit code is checked below
		for _, want := range []string{"base/apps.yaml:12: AddressDenied", "Only in: " + closed + "\n", "1 finding "} {
			if code := cmd.ProcessState.ExitCode(); code != 1 || !strings.Contains(string(out), want) {
				t.Errorf("%s: got exit code %d, want 1 and %q\n%s", names, code, want, out)
			}
		}
	}
}
