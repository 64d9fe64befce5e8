package artifacts

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/kithnet/kith/e2e/debian"
)

// downloadsEnv is the environment variable that, when set to "off", keeps a Builder from downloading upstream's release
// binaries. It then uses only package managers: apt, go and micromamba.
const downloadsEnv = "KITH_DOWNLOADS"

// DemoSet returns a Set with the contents of Demo, and Kith's image archive. It compiles a program only if neither
// upstream, conda-forge nor Debian provides it. The versions therefore depend on the machine, so all tests except the
// smoke test use ClusterSet instead. b.Progress must be safe for concurrent use.
//
// Each program comes from the first source that works: upstream's releases with pinned checksums, conda-forge if
// micromamba is in the PATH, Debian, and Go modules. The demo reuses the programs that the tests have compiled.
func (b *Builder) DemoSet(ctx context.Context) (set Set, archive string, err error) {
	demoBuilder := *b
	fetched := make(chan error)
	go func() { fetched <- demoBuilder.fetchDemoPrograms(ctx) }()
	// Only downloads run beside Kith's build. A concurrent build would compile the shared packages a second time.
	archive, err = b.BuildKithImage(ctx)
	if err := errors.Join(err, <-fetched); err != nil {
		return Set{}, "", err
	}
	set, err = demoBuilder.ClusterSet(ctx, Demo)
	set.ContainerdV1 = demoBuilder.packaged["containerd"] != ""
	return set, archive, err
}

// fetchDemoPrograms downloads the demo's programs, and makes b use them.
func (b *Builder) fetchDemoPrograms(ctx context.Context) error {
	if usePrebuilt() {
		return nil
	}
	if err := b.EnsurePackages(ctx, NodePackages()...); err != nil {
		return err
	}
	unlock, err := b.lock()
	if err != nil {
		return err
	}
	defer unlock()
	b.released = b.newReleaseSource()
	b.usePackages(ctx, b.packageSources(ctx))
	if b.findProgram(ctx, "kubelet") == "" && b.findBuilt("kubernetes-servers") == "" {
		// make test shows the lines with this marker, and writes the others only to its log.
		b.Logf("NOTICE: compiling Kubernetes, because it cannot be downloaded; that takes about 10 minutes on two cores, once")
		upstream := filepath.Join(b.Module, "upstream")
		_, err = runCommand(ctx, upstream, []string{parallelDownloadsEnv}, "go", "list", "-deps", "-tags", "upstream,servers", "./kubernetes", "./coredns")
	}
	return err
}

// packageSource is a group of a distribution's packages.
type packageSource struct {
	name     string
	programs []string
	fetch    func() (bin string, err error) // returns the directory of the programs
}

// packageSources returns the packages of the demo's programs, in order of preference.
func (b *Builder) packageSources(ctx context.Context) []packageSource {
	return []packageSource{
		{"conda-forge", append(kubernetesServers(), "kubectl", "coredns"), func() (string, error) {
			return b.installCondaKubernetes(ctx)
		}},
		// Debian 12's etcd and kubectl are too old for Kubernetes. These builds from Debian 13 also run on Debian 12.
		{"Debian 13", []string{"containerd", "containerd-shim-runc-v2", "ctr", "etcd", "kubectl"}, func() (string, error) {
			return b.unpackOnce("containerd-etcd-kubectl", "usr/bin", func(dir string) error {
				return debian.UnpackWithoutDependencies(ctx, dir, "trixie", "containerd", "etcd-server", "kubectl")
			})
		}},
	}
}

// unpackRunc returns the directory of Debian's runc. The package is that of this machine's release, because runc is
// linked dynamically.
func (b *Builder) unpackRunc(ctx context.Context) (string, error) {
	return b.unpackOnce("runc", "usr/sbin", func(dir string) error { return debian.Unpack(ctx, "runc", dir) })
}

// usePackages fills b.packaged with the programs that b would otherwise compile. It skips a source that fails.
func (b *Builder) usePackages(ctx context.Context, sources []packageSource) {
	b.packaged = map[string]string{}
	for _, source := range sources {
		missing := slices.DeleteFunc(slices.Clone(source.programs), func(name string) bool { return b.findProgram(ctx, name) != "" })
		if len(missing) == 0 {
			continue
		}
		bin, err := source.fetch()
		if err == nil { // check that this machine's C library is new enough
			_, err = runCommand(ctx, "", nil, filepath.Join(bin, source.programs[0]), "--version")
		}
		if err != nil {
			b.Logf("not using packages from %s: %v", source.name, err)
			continue
		}
		b.Logf("using %s from %s", strings.Join(missing, ", "), source.name)
		for _, name := range missing {
			b.packaged[name] = filepath.Join(bin, name)
		}
	}
}

// unpackOnce calls unpack to fill a directory in the cache, unless it exists, and returns its subdirectory bin.
func (b *Builder) unpackOnce(name, bin string, unpack func(dir string) error) (string, error) {
	dir := filepath.Join(b.Cache, "debian", name)
	if _, err := os.Stat(dir); err == nil {
		return filepath.Join(dir, bin), nil
	}
	work := dir + ".new"
	if err := errors.Join(os.RemoveAll(work), os.MkdirAll(work, 0o755)); err != nil {
		return "", err
	}
	if err := unpack(work); err != nil {
		return "", err
	}
	return filepath.Join(dir, bin), os.Rename(work, dir)
}
