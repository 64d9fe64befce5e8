package guest

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/debian"
	"github.com/kithnet/kith/e2e/guest/cpio"
	"github.com/kithnet/kith/e2e/guest/job"
)

// cacheLayoutVersion is part of the cache key. Change it when the contents of a cached kernel directory change.
const cacheLayoutVersion = "2"

// Kernel is a bootable kernel in the cache.
type Kernel struct {
	Package      string
	architecture string
	dir          string
	// moduleDir is the directory of the e2e Go module, where the guest's init process is compiled.
	moduleDir string
}

// KernelEnv names the environment variable that selects a kernel series, such as 5.10 or 6.12. The default is the kernel
// of the host's Debian release: 6.1 on Debian 12. The value ARM64 selects that release's kernel for arm64.
const KernelEnv = "KITH_GUEST_KERNEL"

// OldestSeries is the oldest kernel series that Kith supports. It comes from Debian 11.
const OldestSeries = "5.10"

// unstable can be used in place of a series. It selects the newest kernel that Debian has.
const unstable = "sid"

// ARM64 can be used in place of a series. Its kernel boots a Machine or a System with systemd, and no other guest.
const ARM64 = "arm64"

// errNeedsAMD64 is returned for a guest that would run programs of the host on another architecture.
var errNeedsAMD64 = errors.New("this guest runs amd64 programs, but its kernel is for arm64: change " + KernelEnv)

// Fetch downloads Debian's cloud kernel into the builder's cache if it is missing, and installs QEMU.
func Fetch(ctx context.Context, b *artifacts.Builder) (Kernel, error) {
	return FetchSeries(ctx, b, os.Getenv(KernelEnv))
}

// FetchSeries is like Fetch, but ignores KernelEnv.
func FetchSeries(ctx context.Context, b *artifacts.Builder, series string) (Kernel, error) {
	return FetchWithModules(ctx, b, series, nil)
}

// FetchWithModules is like FetchSeries, and makes a Job's guest load additional modules at boot.
func FetchWithModules(ctx context.Context, b *artifacts.Builder, series string, additional []string) (Kernel, error) {
	modules := slices.Concat(preloadedModules, additional)
	if err := b.EnsurePackages(ctx, "qemu-system-x86", "xz-utils", "kmod", "e2fsprogs", "netbase"); err != nil {
		return Kernel{}, err
	}
	switch series {
	case ARM64:
		release, err := debian.Codename()
		if err := errors.Join(err, b.EnsurePackages(ctx, "qemu-system-arm")); err != nil {
			return Kernel{}, err
		}
		return fetchFromSuite(ctx, b, debian.Suite{Release: release, Architecture: ARM64}, nil)
	case OldestSeries:
		// Later kernels have these expressions in nf_tables itself.
		modules = append(modules, "nft_counter", "nft_objref")
		return fetchFromSuite(ctx, b, debian.Suite{Release: "bullseye", Architecture: "amd64"}, modules)
	case unstable:
		// Since Linux 6.14, nf_tables and SCTP call the CRC library directly.
		modules = slices.DeleteFunc(modules, func(name string) bool { return name == "crc32c_generic" })
		return fetchFromSuite(ctx, b, debian.Suite{Release: unstable, Architecture: "amd64"}, modules)
	}
	name, err := kernelPackage(ctx, series)
	if err != nil {
		return Kernel{}, err
	}
	return Kernel{Package: name, architecture: "amd64"}.fetch(ctx, b, modules, func(dir string) error { return debian.Unpack(ctx, name, dir) })
}

// fetchFromSuite fetches the cloud kernel of another release or architecture. A cached kernel is never updated, because
// finding the current version would download the suite's package lists every time.
func fetchFromSuite(ctx context.Context, b *artifacts.Builder, suite debian.Suite, modules []string) (Kernel, error) {
	meta := "linux-image-cloud-" + suite.Architecture
	kernel := Kernel{Package: meta + "-" + suite.Release, architecture: suite.Architecture}
	return kernel.fetch(ctx, b, modules, func(dir string) error { return suite.UnpackNewest(ctx, dir, meta) })
}

// fetch returns k with its place in the cache. If the kernel is missing there, unpack must extract its package.
// A Job's guest loads the given modules at boot.
func (k Kernel) fetch(ctx context.Context, b *artifacts.Builder, modules []string, unpack func(dir string) error) (Kernel, error) {
	sum := sha256.Sum256([]byte(cacheLayoutVersion + strings.Join(modules, " ")))
	k.moduleDir, k.dir = b.Module, filepath.Join(b.Cache, "guest", fmt.Sprintf("%s-%x", k.Package, sum[:4]))
	if _, err := os.Stat(k.dir); err == nil {
		return k, nil
	}
	b.Logf("downloading %s", k.Package)
	if err := k.populateCache(ctx, modules, unpack); err != nil {
		return Kernel{}, fmt.Errorf("guest kernel %s: %w", k.Package, err)
	}
	return k, nil
}

// Architecture returns the kernel's architecture, as Go and Debian name it.
func (k Kernel) Architecture() string { return k.architecture }

// emulator returns the start of a QEMU command that boots k on one CPU. Each of serialPorts is a character device of
// QEMU, and becomes the guest's next /dev/ttyS device.
func (k Kernel) emulator(serialPorts ...string) []string {
	args, device := []string{"qemu-system-x86_64", "-cpu", "qemu64", "-M", "q35"}, "isa-serial"
	if k.architecture == ARM64 {
		// This is the CPU of a Raspberry Pi 4. It has no extensions beyond ARMv8.0 that a program could rely on.
		args, device = []string{"qemu-system-aarch64", "-cpu", "cortex-a72", "-M", "virt"}, "pci-serial"
	}
	for i, port := range serialPorts {
		args = append(args, "-chardev", fmt.Sprintf("%s,id=tty%d", port, i), "-device", fmt.Sprintf("%s,chardev=tty%d", device, i))
	}
	return append(args, "-smp", "1", "-nodefaults", "-no-user-config", "-display", "none", "-kernel", k.imagePath())
}

// socketPort returns a character device of QEMU that listens on a Unix socket.
func socketPort(path string) string { return "socket,server=on,wait=off,path=" + path }

func kernelPackage(ctx context.Context, series string) (string, error) {
	name, err := debian.NewestPackage(ctx, "linux-image-cloud-amd64")
	if err != nil || series == "" || strings.HasPrefix(name, "linux-image-"+series+".") {
		return name, err
	}
	return debian.NewestPackage(ctx, "linux-image-"+series+"-cloud-amd64")
}

// moduleTree is the kernel's /lib/modules, for a guest that loads modules on demand.
func (k Kernel) moduleTree() string { return filepath.Join(k.dir, "lib", "modules") }

func (k Kernel) imagePath() string         { return filepath.Join(k.dir, "vmlinuz") }
func (k Kernel) moduleArchivePath() string { return filepath.Join(k.dir, "modules.cpio") }

// populateCache fills a temporary directory and renames it into place, so that a cached kernel is never incomplete.
func (k Kernel) populateCache(ctx context.Context, modules []string, unpack func(dir string) error) error {
	if err := os.MkdirAll(filepath.Dir(k.dir), 0o755); err != nil {
		return err
	}
	work, err := os.MkdirTemp(filepath.Dir(k.dir), ".new-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(work)
	tree := filepath.Join(work, "package")
	if err := unpack(tree); err != nil {
		return err
	}
	ready := Kernel{Package: k.Package, dir: filepath.Join(work, "ready")}
	if err := os.Mkdir(ready.dir, 0o755); err != nil {
		return err
	}
	release, err := installImage(tree, ready)
	if err != nil {
		return err
	}
	if err := packModules(ctx, tree, release, ready, modules); err != nil {
		return err
	}
	if err := os.Rename(ready.dir, k.dir); err != nil && !os.IsExist(err) {
		return err
	}
	return nil
}

func installImage(tree string, ready Kernel) (string, error) {
	images, err := filepath.Glob(filepath.Join(tree, "boot", "vmlinuz-*"))
	if len(images) == 0 { // newer packages keep the image with its modules
		images, err = filepath.Glob(filepath.Join(tree, "usr", "lib", "modules", "*", "vmlinuz"))
	}
	if err != nil || len(images) != 1 {
		return "", fmt.Errorf("%d kernel images in the package, want one", len(images))
	}
	data, err := os.ReadFile(images[0])
	if err != nil {
		return "", err
	}
	release, isInName := strings.CutPrefix(filepath.Base(images[0]), "vmlinuz-")
	if !isInName {
		release = filepath.Base(filepath.Dir(images[0]))
	}
	return release, os.WriteFile(ready.imagePath(), data, 0o644)
}

func packModules(ctx context.Context, tree, release string, ready Kernel, modules []string) error {
	root := filepath.Join(tree, "lib", "modules", release)
	if _, err := os.Stat(root); err != nil {
		root = filepath.Join(tree, "usr", "lib", "modules", release)
	}
	set, err := openModules(root)
	if err != nil {
		return err
	}
	list, err := set.resolve(ctx, modules)
	if err != nil {
		return err
	}
	var archive bytes.Buffer
	var order strings.Builder
	w := cpio.NewWriter(&archive)
	for _, m := range list {
		w.File(job.Modules+"/"+m.name+".ko", 0o644, m.data)
		order.WriteString(m.name + ".ko\n")
	}
	w.File(job.ModuleOrder, 0o644, []byte(order.String()))
	if err := w.Close(); err != nil {
		return err
	}
	if err := os.MkdirAll(ready.moduleTree(), 0o755); err != nil {
		return err
	}
	if err := os.Rename(root, filepath.Join(ready.moduleTree(), release)); err != nil {
		return err
	}
	if err := runCommand(ctx, "depmod", "-b", ready.dir, release); err != nil {
		return err
	}
	return os.WriteFile(ready.moduleArchivePath(), archive.Bytes(), 0o644)
}

// buildInit compiles the guest's init process. The Go build cache makes repeated calls fast.
func (k Kernel) buildInit(ctx context.Context, dir string) (string, error) {
	path := filepath.Join(dir, "init")
	cmd := exec.CommandContext(ctx, "go", "build", "-trimpath", "-ldflags", "-s -w", "-o", path, "./guest/init")
	cmd.Dir = k.moduleDir
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "GOOS=linux", "GOARCH=amd64")
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build init: %w\n%s", err, out)
	}
	return path, nil
}
