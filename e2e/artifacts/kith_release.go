package artifacts

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"runtime"

	"github.com/kithnet/kith/e2e/image"
)

// Release is an earlier release of Kith.
type Release struct {
	Commit string
	// Version is the image tag in the release's manifest and chart.
	Version string
}

// LatestRelease returns the release from which upgrades are supported.
func LatestRelease() Release { return Release{Commit: "426e4e5e", Version: "v0.9.0"} }

// ExportCommit writes the given paths of a commit, or all of its files, to a directory.
func (b *Builder) ExportCommit(ctx context.Context, commit, dir string, paths ...string) error {
	archive := filepath.Join(dir, "export.tar")
	defer os.Remove(archive)
	if _, err := runCommand(ctx, filepath.Dir(b.Module), nil, append([]string{"git", "archive", "-o", archive, commit}, paths...)...); err != nil {
		return fmt.Errorf("export commit %s, which needs the full Git history (git fetch --unshallow): %w", commit, err)
	}
	_, err := runCommand(ctx, dir, nil, "tar", "-xf", archive)
	return err
}

// ReleaseImage returns the path of a release's image archive, building it from the Git history if it is not cached.
func (b *Builder) ReleaseImage(ctx context.Context, r Release) (string, error) {
	return b.buildFromRelease(ctx, r, "kith-"+r.Commit+".tar", func(root, out string) error {
		img, err := b.kithImage(ctx, root, r.Version, runtime.GOARCH)
		if err != nil {
			return err
		}
		img.Names = []string{KithRepository + ":" + r.Version}
		return image.Write(out, img)
	})
}

// ReleaseCLI returns the path of a release's CLI, building it from the Git history if it is not cached.
func (b *Builder) ReleaseCLI(ctx context.Context, r Release) (string, error) {
	return b.buildFromRelease(ctx, r, "kith-"+r.Commit, func(root, out string) error {
		args := []string{"-trimpath", "-buildvcs=false", "-ldflags", "-s -w -X main.version=" + r.Version, "-o", out, "./cmd/kith"}
		return b.goBuild(ctx, root, []string{"CGO_ENABLED=0"}, args)
	})
}

// buildFromRelease returns the path of a cached file. If the file is missing, build writes it from the release's source
// tree at root.
func (b *Builder) buildFromRelease(ctx context.Context, r Release, name string, build func(root, out string) error) (string, error) {
	unlock, err := b.lock()
	if err != nil {
		return "", err
	}
	defer unlock()
	return b.buildCached(name, cacheKey(r.Commit, r.Version), func(out string) error {
		root, err := os.MkdirTemp("", "kith-release-")
		if err != nil {
			return err
		}
		defer os.RemoveAll(root)
		if err := b.ExportCommit(ctx, r.Commit, root); err != nil {
			return err
		}
		return build(root, out)
	})
}
