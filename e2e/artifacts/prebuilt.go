package artifacts

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// PrebuiltEnv names the environment variable that, when set to "1", makes a Builder return the files that WritePrebuilt
// wrote instead of building them. It lets the demo and the cluster tests run on a machine without Go.
const PrebuiltEnv = "KITH_E2E_PREBUILT"

// The paths of WritePrebuilt's files below the build directory.
const (
	prebuiltSet    = "set"
	prebuiltImages = "images"
	kithArchive    = "kith-image.tar"
)

// WritePrebuilt writes a minimal checkout to dir: the manifests, the demo's Set, Kith's image and CLI, and the named
// images. dir must be on the cache's file system, because the artifacts are hard-linked.
func (b *Builder) WritePrebuilt(ctx context.Context, dir string, images ...string) error {
	set, err := b.ClusterSet(ctx, Demo)
	if err != nil {
		return err
	}
	build := filepath.Join(dir, "build")
	for _, name := range images {
		archive, err := b.Image(ctx, name)
		if err != nil {
			return err
		}
		if err := hardLink(archive, filepath.Join(build, prebuiltImages, name+".tar")); err != nil {
			return err
		}
	}
	if _, err := b.BuildKithImage(ctx); err != nil {
		return err
	}
	if err := os.MkdirAll(build, 0o755); err != nil {
		return err
	}
	_, linkErr := runCommand(ctx, "", nil, "cp", "-al", set.Dir, filepath.Join(build, prebuiltSet))
	_, copyErr := runCommand(ctx, filepath.Dir(b.Module), nil, "cp", "-r", "--parents",
		"e2e/go.mod", "deploy", "build/"+kithArchive, "build/image/kith", dir)
	return errors.Join(linkErr, copyErr)
}

func usePrebuilt() bool { return os.Getenv(PrebuiltEnv) == "1" }

// prebuiltPath returns the path of a file that WritePrebuilt wrote.
func (b *Builder) prebuiltPath(elements ...string) (string, error) {
	path := filepath.Join(filepath.Dir(b.Module), "build", filepath.Join(elements...))
	if _, err := os.Stat(path); err != nil {
		return "", fmt.Errorf("%s=1, but this artifact is missing: %w", PrebuiltEnv, err)
	}
	return path, nil
}
