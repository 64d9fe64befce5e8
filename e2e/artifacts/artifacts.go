// Package artifacts builds the components of a test cluster: Kubernetes, etcd, containerd, runc, CoreDNS, the reference
// CNI plugins, upstream's test suites, and their container images.
//
// Sources are unmodified Go modules at the versions in versions.go, and a few Debian packages. The module in
// e2e/upstream pins the dependencies of Kubernetes, etcd and CoreDNS, so that Kith's own dependencies do not change
// them. Each artifact is built once, and cached under a key of its version, build flags and toolchain. For the
// demo and the smoke test, DemoSet prefers upstream's release binaries (see package released) and distributions'
// packages. CI takes only Kubernetes from those sources. No image registry or container engine is needed.
//
// Package cluster runs the artifacts.
package artifacts

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/released"
)

// Builder builds artifacts into a cache directory, and reports its progress to Progress.
type Builder struct {
	Cache    string // directory of finished artifacts
	Module   string // directory of the e2e module
	Progress io.Writer
	start    time.Time
	// source of upstream release binaries; if set, a download is tried before building a program
	released *released.Source
	// paths of programs from distributions' packages, by name; nil except in DemoSet
	packaged map[string]string
	// source of upstream's Kubernetes; nil unless the environment asks for a packaged Kubernetes, and one is available
	kubernetesRelease *released.Source
}

// New returns a Builder for the checkout that contains the working directory. The cache is $KITH_CACHE, or
// ~/.cache/kith by default.
func New(progress io.Writer) (*Builder, error) {
	cache := os.Getenv("KITH_CACHE")
	if cache == "" {
		home, err := os.UserHomeDir()
		if err != nil {
			return nil, fmt.Errorf("cache directory: %w", err)
		}
		cache = filepath.Join(home, ".cache", "kith")
	}
	root, err := RepoRoot()
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(cache, 0o755); err != nil {
		return nil, fmt.Errorf("cache directory: %w", err)
	}
	b := &Builder{Cache: cache, Module: filepath.Join(root, "e2e"), Progress: progress, start: time.Now()}
	switch choice := os.Getenv(kubernetesEnv); choice {
	case "":
	case "packaged":
		b.kubernetesRelease = b.newReleaseSource()
	default:
		return nil, fmt.Errorf("%s=%s: want packaged, or no value", kubernetesEnv, choice)
	}
	return b, nil
}

// RepoRoot returns the root of the checkout that contains the working directory.
func RepoRoot() (string, error) {
	dir, err := os.Getwd()
	if err != nil {
		return "", err
	}
	for d := dir; ; d = filepath.Dir(d) {
		if _, err := os.Stat(filepath.Join(d, "e2e", "go.mod")); err == nil {
			return d, nil
		}
		if d == filepath.Dir(d) {
			return "", fmt.Errorf("%s lies in no checkout of Kith", dir)
		}
	}
}

// Logf writes a progress line, prefixed with the time since the Builder was created.
func (b *Builder) Logf(format string, args ...any) {
	fmt.Fprintf(b.Progress, "[%5.1fs] %s\n", time.Since(b.start).Seconds(), fmt.Sprintf(format, args...))
}

// lock takes an exclusive lock on the cache, and returns the function that releases it. The lock is also released when
// the process exits.
func (b *Builder) lock() (func(), error) { return b.lockDir(b.Cache) }

// lockDir is like lock for any directory, which it creates if necessary.
func (b *Builder) lockDir(dir string) (func(), error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(filepath.Join(dir, "lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("lock the artifacts: %w", err)
	}
	if unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB) != nil {
		b.Logf("waiting for another build of artifacts (%s)", f.Name())
		if err := unix.Flock(int(f.Fd()), unix.LOCK_EX); err != nil {
			return nil, fmt.Errorf("lock the artifacts: %w", err)
		}
	}
	return func() { f.Close() }, nil
}

// cachePath returns the path of a finished artifact.
func (b *Builder) cachePath(name, key string) string {
	return filepath.Join(b.Cache, "artifacts", name+"-"+key, name)
}

func (b *Builder) isCached(name, key string) bool {
	_, err := os.Stat(b.cachePath(name, key))
	return err == nil
}

// buildCached returns the path of an artifact, and calls build to create it if it is not cached.
func (b *Builder) buildCached(name, key string, build func(out string) error) (string, error) {
	out := b.cachePath(name, key)
	if b.isCached(name, key) {
		return out, nil
	}
	dir := filepath.Dir(out)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", fmt.Errorf("artifact %s: %w", name, err)
	}
	b.Logf("building %s", name)
	start := time.Now()
	tmp := filepath.Join(dir, "."+name)
	if err := build(tmp); err != nil {
		return "", fmt.Errorf("build %s: %w", name, err)
	}
	if err := os.Rename(tmp, out); err != nil {
		return "", fmt.Errorf("artifact %s: %w", name, err)
	}
	b.Logf("built %s in %.0fs", name, time.Since(start).Seconds())
	return out, nil
}

// cacheKey hashes the inputs together with the Go version and the architecture.
func cacheKey(inputs ...string) string {
	h := sha256.New()
	for _, s := range append(inputs, runtime.Version(), runtime.GOARCH) {
		fmt.Fprintf(h, "%d:%s,", len(s), s)
	}
	return hex.EncodeToString(h.Sum(nil))[:16]
}

// hashTree returns a cache key for all files under dir.
func hashTree(dir string) (string, error) {
	var inputs []string
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		content, err := os.ReadFile(path)
		inputs = append(inputs, path[len(dir):], string(content))
		return err
	})
	return cacheKey(inputs...), err
}

// runCommand runs a command and returns its standard output. On failure, the error includes all its output.
func runCommand(ctx context.Context, dir string, env []string, args ...string) (string, error) {
	cmd := newCommand(ctx, dir, env, args)
	var stdout, stderr strings.Builder
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := cmd.Run(); err != nil {
		return "", fmt.Errorf("%s: %w\n%s%s", strings.Join(args, " "), err, stdout.String(), stderr.String())
	}
	return stdout.String(), nil
}

func newCommand(ctx context.Context, dir string, env, args []string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	// Collecting garbage only at the memory limit saves the Go compiler a quarter of its CPU time.
	cmd.Dir, cmd.Env = dir, slices.Concat(os.Environ(), []string{"GOGC=off", "GOMEMLIMIT=1GiB"}, env)
	return cmd
}
