package artifacts

import (
	"context"
	"slices"

	"github.com/kithnet/kith/e2e/image"
)

const upstreamTestImages = "registry.k8s.io/e2e-test-images/"

// networkSpecsImage is the agnhost image with the additional programs that Kubernetes' [sig-network] specs run. It is a
// separate image so that other clusters do not load those programs.
//
// The image also stands in for busybox, glibc-dns-testing and nginx. The specs use the first two only for sh, nc, dig
// and getent, and nginx only as a pod that becomes ready and never receives a request.
func (b *Builder) networkSpecsImage(ctx context.Context) (image.Image, error) {
	if err := b.EnsurePackages(ctx, "wget"); err != nil {
		return image.Image{}, err
	}
	img, err := b.agnhostImage(ctx)
	if err != nil {
		return image.Image{}, err
	}
	programs, err := image.WithSharedLibraries(ctx, "/usr/bin/wget", "/usr/bin/getent", "/usr/bin/nsenter")
	if err != nil {
		return image.Image{}, err
	}
	// GNU wget replaces the applet of Debian's busybox, which crashes with the option -T.
	img.Files = append(slices.DeleteFunc(img.Files, func(f image.File) bool { return f.Path == "/bin/wget" }), programs...)
	for _, applet := range []string{"dd", "false"} {
		img.Files = append(img.Files, image.File{Path: "/bin/" + applet, Link: "/bin/busybox"})
	}
	img.Names = append(img.Names, BusyboxImage, upstreamTestImages+"glibc-dns-testing:2.0.0", upstreamTestImages+"nginx:1.15-4")
	return img, nil
}
