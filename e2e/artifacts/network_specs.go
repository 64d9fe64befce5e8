package artifacts

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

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
	programs, err := image.Closure(ctx, "/usr/bin/wget", "/usr/bin/getent", "/usr/bin/nsenter")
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

// invalidSegmentImage contains upstream's server that injects a TCP segment outside the window into each connection.
func (b *Builder) invalidSegmentImage(ctx context.Context) (image.Image, error) {
	server, err := b.buildCached("invalid-segment", cacheKey(KubernetesVersion, connectionKeyFixed), func(out string) error { return b.compileInvalidSegment(ctx, out) })
	return image.Image{Names: []string{upstreamTestImages + "regression-issue-74839:1.4"}, Entrypoint: []string{"/server"},
		Files: []image.File{{Path: "/server", Source: server}}}, err
}

// compileInvalidSegment replaces connectionKeyUpstream with connectionKeyFixed, so that the server tells connections
// apart by the client's port. Upstream uses the server's port, which all connections share. The spec opens a connection
// while it closes another, so the unpatched server can inject the segment into the closed connection. The client then
// correctly sends an RST, and the spec fails.
const (
	connectionKeyUpstream = "addr.String(), pkt.DestPort)"
	connectionKeyFixed    = "addr.String(), pkt.SrcPort)"
)

func (b *Builder) compileInvalidSegment(ctx context.Context, out string) error {
	module, err := ModuleDir(ctx, "k8s.io/kubernetes@"+KubernetesVersion)
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "kith-invalid-segment-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	args := []string{"go", "build", "-trimpath", "-ldflags", "-s -w", "-o", out}
	for _, name := range []string{"main.go", "tcp.go"} {
		source, err := os.ReadFile(filepath.Join(module, "test", "images", "regression-issue-74839", name))
		if err != nil {
			return err
		}
		fixed := strings.Replace(string(source), connectionKeyUpstream, connectionKeyFixed, 1)
		if name == "main.go" && !strings.Contains(fixed, connectionKeyFixed) {
			return fmt.Errorf("upstream's server no longer contains %q: check whether it still needs the fix", connectionKeyUpstream)
		}
		if err := os.WriteFile(filepath.Join(dir, name), []byte(fixed), 0o644); err != nil {
			return err
		}
		args = append(args, filepath.Join(dir, name))
	}
	_, err = runCommand(ctx, b.Module, []string{"CGO_ENABLED=0"}, args...)
	return err
}
