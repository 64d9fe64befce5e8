package artifacts

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/kithnet/kith/e2e/debian"
	"github.com/kithnet/kith/e2e/image"
)

const (
	// metrics-server is built with its own dependencies, because its generated OpenAPI code is for that version of
	// k8s.io/apiserver.
	metricsServerModule = "sigs.k8s.io/metrics-server@v0.8.1"
	traefikPackage      = "traefik=3.7.1"
	// Debian's Prometheus lacks Kubernetes discovery.
	prometheusPackage = "prometheus=2.34.0"
	metalLBModule     = "go.universe.tf/metallb"
	metalLBDir        = "upstream/metallb" // pins the version of metalLBModule
)

// AddonImages returns the image archives of MetalLB, metrics-server, Traefik, Prometheus and node-exporter. Each image
// is called docker.io/kithnet/e2e-NAME:local. AddonImages needs micromamba.
func (b *Builder) AddonImages(ctx context.Context) (archives []string, err error) {
	unlock, err := b.lockDir(filepath.Join(b.Cache, "addons"))
	if err != nil {
		return nil, err
	}
	defer unlock()
	// The packaged programs need the C library or only its loader, in which case ldd lists nothing for them.
	libc, err := image.WithSharedLibraries(ctx, "/bin/true")
	if err != nil {
		return nil, err
	}
	for _, name := range []string{"traefik", "prometheus", "node-exporter", "metallb-controller", "metallb-speaker", "metrics-server"} {
		program, err := b.addonProgram(ctx, name)
		if err != nil {
			return nil, err
		}
		files := append([]image.File{{Path: "/" + name, Source: program}}, libc...)
		img := image.Image{Names: []string{"docker.io/kithnet/e2e-" + name + ":local"}, Entrypoint: []string{"/" + name}, Files: files}
		archive, err := b.buildCached(name+".tar", cacheKey(fmt.Sprintf("%+v", img)), func(out string) error { return image.Write(out, img) })
		if err != nil {
			return nil, err
		}
		archives = append(archives, archive)
	}
	return archives, nil
}

func (b *Builder) addonProgram(ctx context.Context, name string) (string, error) {
	switch name {
	case "traefik":
		return b.CondaProgram(ctx, traefikPackage, name)
	case "prometheus":
		return b.CondaProgram(ctx, prometheusPackage, name)
	case "node-exporter":
		const debianName = "prometheus-node-exporter"
		bin, err := b.unpackOnce(name, "usr/bin", func(dir string) error { return debian.Unpack(ctx, debianName, dir) })
		return filepath.Join(bin, debianName), err
	case "metrics-server":
		return b.buildProgram(ctx, name, programSpec{module: metricsServerModule, pkg: "./cmd/metrics-server"})
	default:
		return b.buildProgram(ctx, name, programSpec{localDir: metalLBDir, pkg: metalLBModule + "/" + strings.TrimPrefix(name, "metallb-")})
	}
}

// MetalLBCRDs returns the directory of MetalLB's module that has the kustomization of its CRDs.
func (b *Builder) MetalLBCRDs(ctx context.Context) (string, error) {
	version, err := runCommand(ctx, filepath.Join(b.Module, metalLBDir), nil, "go", "list", "-m", "-f", "{{.Version}}", metalLBModule)
	if err != nil {
		return "", err
	}
	dir, err := moduleDir(ctx, metalLBModule+"@"+strings.TrimSpace(version))
	return filepath.Join(dir, "config", "crd"), err
}
