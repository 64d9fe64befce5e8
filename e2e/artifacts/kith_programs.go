package artifacts

import (
	"context"
	"path/filepath"
)

// KithPrograms builds the programs of a release's image for one architecture, and returns their directory. They report
// the same version as the image that BuildKithImage builds.
func (b *Builder) KithPrograms(ctx context.Context, architecture string) (string, error) {
	root := filepath.Dir(b.Module)
	unlock, err := b.lockBuild(root)
	if err != nil {
		return "", err
	}
	defer unlock()
	tag, err := buildTag(ctx, root)
	if err != nil {
		return "", err
	}
	img, err := b.kithImage(ctx, root, tag, architecture)
	if err != nil {
		return "", err
	}
	return filepath.Dir(img.Files[0].Source), nil
}
