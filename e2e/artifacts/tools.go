package artifacts

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// Tool returns the path of a release tool. It installs a pinned version from conda-forge into the cache once, or uses
// the PATH on a machine without micromamba.
func (b *Builder) Tool(ctx context.Context, name string) (string, error) {
	spec, ok := map[string]string{
		"actionlint": "actionlint=1.7.12", "crane": "crane=0.21.6", "goreleaser": "goreleaser=2.11.2",
		"helm": "kubernetes-helm=3.19.0", "syft": "syft=1.44.0",
	}[name]
	if !ok {
		return "", fmt.Errorf("no tool is called %q", name)
	}
	prefix := filepath.Join(b.Cache, "tools", strings.ReplaceAll(spec, "=", "-"))
	program, complete := filepath.Join(prefix, "bin", name), filepath.Join(prefix, ".complete")
	if _, err := os.Stat(complete); err == nil {
		return program, nil
	}
	if _, err := exec.LookPath("micromamba"); err != nil {
		if program, err = exec.LookPath(name); err != nil {
			return "", fmt.Errorf("%s is needed: add it to the PATH, or add micromamba, which installs it from conda-forge", name)
		}
		return program, nil
	}
	b.Say("installing %s", spec)
	if err := os.RemoveAll(prefix); err != nil {
		return "", err
	}
	if _, err := runCommand(ctx, "", nil, "micromamba", "create", "-y", "-p", prefix, "--override-channels", "-c", "conda-forge", spec); err != nil {
		return "", err
	}
	return program, os.WriteFile(complete, nil, 0o644)
}
