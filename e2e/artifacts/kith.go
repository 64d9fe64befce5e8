package artifacts

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"github.com/kithnet/kith/e2e/image"
)

// KithVersion is the chart's appVersion. A build's tag is this version followed by a hash of its sources.
const KithVersion = "v0.10.0"

// KithRepository is the image's name without a tag.
const KithRepository = "ghcr.io/kithnet/kith"

// KithImage is the image name that deploy/kith.yaml uses. The archive for one architecture has this name as a second
// tag, which each import moves to the new build. The index does not have this tag, because it can be pushed to a
// registry, and nodes would never pull a newer build with the same tag.
const KithImage = KithRepository + ":" + KithVersion

// BuildKithImage builds the checkout's image for this machine's architecture, build/kith-image.tar, and returns its
// path. It also writes the manifests and values.yaml to the build directory, each set to this build's image tag.
func (b *Builder) BuildKithImage(ctx context.Context) (string, error) {
	if usePrebuilt() {
		return b.prebuiltPath(kithArchive)
	}
	b.Logf("building the Kith image")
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
	img, err := b.kithImage(ctx, root, tag, runtime.GOARCH)
	if err != nil {
		return "", err
	}
	img.Names = []string{KithRepository + ":" + tag, KithImage}
	archive := filepath.Join(root, "build", kithArchive)
	if err := image.Write(archive, img); err != nil {
		return "", err
	}
	b.Logf("wrote %s:%s to %s", KithRepository, tag, archive)
	return archive, pinManifests(root, tag)
}

// BuildKithIndex is like BuildKithImage, but builds one index for amd64 and arm64, build/kith-image-index.tar.
func (b *Builder) BuildKithIndex(ctx context.Context) (string, error) {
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
	archive := filepath.Join(root, "build", "kith-image-index.tar")
	images, err := b.kithImages(ctx, tag)
	if err != nil {
		return "", err
	}
	if err := image.WriteIndex(archive, KithRepository+":"+tag, images); err != nil {
		return "", err
	}
	b.Logf("wrote %s:%s to %s", KithRepository, tag, archive)
	return archive, pinManifests(root, tag)
}

// BuildReleaseIndex builds a multi-architecture image for a release, and writes it to the file archive as
// repository:version. The programs in the image report that version. containerd imports the image under its digest,
// because a release's CLI, manifests and chart refer to the digest.
func (b *Builder) BuildReleaseIndex(ctx context.Context, archive, repository, version string) error {
	unlock, err := b.lockBuild(filepath.Dir(b.Module))
	if err != nil {
		return err
	}
	defer unlock()
	images, err := b.kithImages(ctx, version)
	if err != nil {
		return err
	}
	return image.WriteIndexForDigest(archive, repository, version, images)
}

// kithImages builds the checkout's image for each supported architecture.
func (b *Builder) kithImages(ctx context.Context, version string) (images map[string]image.Image, err error) {
	images = map[string]image.Image{}
	for _, architecture := range []string{"amd64", "arm64"} {
		b.Logf("building the Kith image for %s", architecture)
		if images[architecture], err = b.kithImage(ctx, filepath.Dir(b.Module), version, architecture); err != nil {
			return nil, err
		}
	}
	return images, nil
}

// lockBuild serializes writers of the build directory. Readers need no lock: archives and manifests are replaced
// atomically, and go build does not rewrite a program that is up to date.
func (b *Builder) lockBuild(root string) (func(), error) {
	return b.lockDir(filepath.Join(root, "build"))
}

// buildTag returns the image tag for the checkout: KithVersion plus a hash of the Go version, go.mod and the programs'
// source files. Unlike a commit ID, the hash also covers uncommitted changes.
func buildTag(ctx context.Context, root string) (string, error) {
	format := "{{if and .Module .Module.Main}}"
	for _, field := range []string{"GoFiles", "IgnoredGoFiles", "EmbedFiles"} {
		format += "{{range ." + field + "}}{{slice $.Dir (len $.Module.Dir)}}/{{.}}\n{{end}}"
	}
	list, err := runCommand(ctx, root, []string{"CGO_ENABLED=0", "GOOS=linux", parallelDownloadsEnv}, "go", "list", "-deps", "-f", format+"{{end}}", "./cmd/...")
	if err != nil {
		return "", fmt.Errorf("list the image's sources: %w", err)
	}
	sum := sha256.New()
	fmt.Fprintln(sum, runtime.Version())
	for _, name := range slices.Sorted(strings.SplitSeq(list+"go.mod", "\n")) {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		content, err := os.ReadFile(filepath.Join(root, name))
		if err != nil {
			return "", err
		}
		fmt.Fprintf(sum, "%s %d %s", name, len(content), content)
	}
	return fmt.Sprintf("%s-%x", KithVersion, sum.Sum(nil)[:6]), nil
}

// pinManifests writes copies of the manifests, and a Helm values file, to the build directory, with the image tag set
// to tag.
func pinManifests(root, tag string) error {
	for _, name := range []string{"kith.yaml", "flow-export.yaml"} {
		manifest, err := os.ReadFile(filepath.Join(root, "deploy", name))
		if err != nil {
			return err
		}
		pinned := strings.ReplaceAll(string(manifest), KithImage, KithRepository+":"+tag)
		if err := replaceFile(filepath.Join(root, "build", name), pinned); err != nil {
			return err
		}
	}
	return replaceFile(filepath.Join(root, "build", "values.yaml"), "image:\n  tag: "+tag+"\n")
}

func replaceFile(name, text string) error {
	if err := os.WriteFile(name+".tmp", []byte(text), 0o644); err != nil {
		return err
	}
	return os.Rename(name+".tmp", name)
}

// kithImage builds the programs of the source tree at root, and returns their image without a name.
func (b *Builder) kithImage(ctx context.Context, root, version, architecture string) (image.Image, error) {
	bin := filepath.Join(root, "build", "image")
	if architecture != runtime.GOARCH {
		bin = filepath.Join(bin, architecture)
	}
	if err := os.MkdirAll(bin, 0o755); err != nil {
		return image.Image{}, err
	}
	const plugins = "github.com/containernetworking/plugins/plugins/"
	packages := []string{plugins + "meta/portmap", plugins + "meta/bandwidth", plugins + "main/loopback"}
	commands, err := os.ReadDir(filepath.Join(root, "cmd"))
	if err != nil {
		return image.Image{}, err
	}
	for _, command := range commands {
		if command.IsDir() && strings.HasPrefix(command.Name(), "kith") {
			packages = append(packages, "./cmd/"+command.Name())
		}
	}
	build := []string{"-trimpath", "-buildvcs=false", "-ldflags", "-s -w -X main.version=" + version, "-o", bin}
	if err := b.goBuild(ctx, root, []string{"CGO_ENABLED=0", "GOOS=linux", "GOARCH=" + architecture}, append(build, packages...)); err != nil {
		return image.Image{}, fmt.Errorf("build the programs for %s: %w", architecture, err)
	}
	img := image.Image{Entrypoint: []string{"/kith-agent"}}
	for _, p := range packages {
		img.Files = append(img.Files, image.File{Path: "/" + path.Base(p), Source: filepath.Join(bin, path.Base(p))})
	}
	return img, nil
}
