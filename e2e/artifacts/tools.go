package artifacts

import (
	"context"
	"errors"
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
		"helm": "kubernetes-helm=3.19.0", "kubectl": "kubernetes-client=1.34", "syft": "syft=1.44.0",
	}[name]
	if !ok {
		return "", fmt.Errorf("no tool is called %q", name)
	}
	program, err := b.CondaProgram(ctx, spec, name)
	if errors.Is(err, errNoMicromamba) {
		if program, err = exec.LookPath(name); err != nil {
			return "", fmt.Errorf("%s is needed: add it to the PATH, or add micromamba, which installs it from conda-forge", name)
		}
	}
	return program, err
}

var errNoMicromamba = errors.New("micromamba is not in the PATH")

// CondaProgram returns the path of a program from a conda-forge package, such as "etcd=3.4.16". It installs the package
// into the cache once, which needs micromamba. The stages that CI runs must therefore not depend on it.
func (b *Builder) CondaProgram(ctx context.Context, spec, program string) (string, error) {
	bin, err := b.installConda(ctx, spec)
	if err != nil {
		return "", fmt.Errorf("install %s from conda-forge: %w", spec, err)
	}
	return filepath.Join(bin, program), nil
}

// installConda installs conda-forge packages into one prefix in the cache, and returns the directory of their programs.
func (b *Builder) installConda(ctx context.Context, specs ...string) (string, error) {
	dir := filepath.Join(b.Cache, "conda")
	unlock, err := b.lockDir(dir)
	if err != nil {
		return "", err
	}
	defer unlock()
	prefix := filepath.Join(dir, strings.ReplaceAll(strings.Join(specs, "_"), "=", "-"))
	bin, complete := filepath.Join(prefix, "bin"), filepath.Join(prefix, ".complete")
	if _, err := os.Stat(complete); err == nil {
		return bin, nil
	}
	if _, err := exec.LookPath("micromamba"); err != nil {
		return "", errNoMicromamba
	}
	b.Logf("installing %s from conda-forge", strings.Join(specs, ", "))
	if err := os.RemoveAll(prefix); err != nil {
		return "", err
	}
	create := []string{"micromamba", "create", "-y", "-p", prefix, "--override-channels", "-c", "conda-forge"}
	if _, err := runCommand(ctx, "", nil, append(create, specs...)...); err != nil {
		return "", err
	}
	return bin, os.WriteFile(complete, nil, 0o644)
}
