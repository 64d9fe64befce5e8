package meshscale

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/kithnet/kith/e2e/artifacts"
)

// build builds the programs of a commit, or of the checkout if commit is empty. It returns their directory, which also
// has that version's kith.yaml.
func (o Options) build(ctx context.Context, builder *artifacts.Builder, commit string) (bin string, err error) {
	source := filepath.Dir(builder.Module)
	bin = filepath.Join(source, "build", "meshscale", commit)
	if commit != "" {
		if source, err = os.MkdirTemp("", "kith-release-"); err != nil {
			return "", err
		}
		defer os.RemoveAll(source)
		if err := builder.ExportCommit(ctx, commit, source); err != nil {
			return "", err
		}
	}
	if err := goBuild(ctx, source, bin+"/", "./cmd/kith-agent", "./cmd/kith-wireguard", "./cmd/kith-cni"); err != nil {
		return "", err
	}
	if o.Simulate {
		files, err := filepath.Glob(filepath.Join(source, "e2e", "cmd", "simpeers", "*.go"))
		if err := errors.Join(err, goBuild(ctx, source, filepath.Join(bin, "simpeers"), files...)); err != nil {
			return "", err
		}
	}
	manifest, err := os.ReadFile(filepath.Join(source, "deploy", "kith.yaml"))
	return bin, errors.Join(err, os.WriteFile(filepath.Join(bin, "kith.yaml"), manifest, 0o644))
}

func goBuild(ctx context.Context, dir, output string, packages ...string) error {
	cmd := exec.CommandContext(ctx, "go", append([]string{"build", "-o", output}, packages...)...)
	cmd.Dir, cmd.Stderr = dir, os.Stderr
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("build %s: %w", output, err)
	}
	return nil
}
