// Package debian downloads Debian packages with the host's apt, and installs them or extracts them into a directory.
//
// Extracting runs no maintainer script, so no service starts. The network is used only to download packages and to
// update apt's package lists. Other distributions are not supported.
package debian

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// errUnknownPackage is returned when none of the requested packages is in apt's lists, even after an update.
var errUnknownPackage = errors.New("no such Debian package")

// Codename returns this machine's Debian release. A root file system for locally built programs must match it, because
// they link against its C library.
func Codename() (string, error) {
	data, err := os.ReadFile("/etc/os-release")
	if err != nil {
		return "", err
	}
	for line := range strings.Lines(string(data)) {
		if name, ok := strings.CutPrefix(strings.TrimSpace(line), "VERSION_CODENAME="); ok {
			return strings.Trim(name, `"`), nil
		}
	}
	return "", errors.New("/etc/os-release names no Debian release")
}

// NewestPackage returns the package that a metapackage currently depends on. It uses the first of metas that apt knows.
func NewestPackage(ctx context.Context, metas ...string) (string, error) {
	if name := resolveMetapackage(ctx, metas); name != "" {
		return name, nil
	}
	if err := aptGet(ctx, "", "update", "-qq"); err != nil {
		return "", err
	}
	if name := resolveMetapackage(ctx, metas); name != "" {
		return name, nil
	}
	return "", fmt.Errorf("%w: %s", errUnknownPackage, strings.Join(metas, ", "))
}

func resolveMetapackage(ctx context.Context, metas []string) string {
	for _, meta := range metas {
		out, err := exec.CommandContext(ctx, "apt-cache", "depends", "--important", meta).Output()
		if err != nil {
			continue
		}
		for line := range strings.Lines(string(out)) {
			if name, ok := strings.CutPrefix(strings.TrimSpace(line), "Depends: "); ok {
				return name
			}
		}
	}
	return ""
}

// Install installs packages on this machine.
func Install(ctx context.Context, names ...string) error {
	if err := aptGet(ctx, "", "update", "-qq"); err != nil {
		return err
	}
	return aptGet(ctx, "", append([]string{"install", "-q", "-y", "--no-install-recommends"}, names...)...)
}

// Unpack extracts one package into dir.
func Unpack(ctx context.Context, name, dir string) error {
	return downloadAndExtract(ctx, dir, "download", "-qq", name)
}

// UnpackAll extracts packages into dir, together with their dependencies that are not installed on this machine.
func UnpackAll(ctx context.Context, dir string, names ...string) error {
	if err := aptGet(ctx, "", "update", "-qq"); err != nil {
		return err
	}
	args := []string{"install", "--reinstall", "-y", "-qq", "--no-install-recommends", "--download-only"}
	return downloadAndExtract(ctx, dir, append(args, names...)...)
}

// IfAvailable returns a name for UnpackAll that selects a package, or nothing in a release that lacks the package.
func IfAvailable(name string) string { return "?and(?exact-name(" + name + "),?not(?virtual))" }

// UnpackRelease extracts packages of another Debian release into dir, with all their dependencies including the C
// library. It downloads them from this machine's Debian mirror, and leaves the machine's package lists unchanged.
func UnpackRelease(ctx context.Context, dir, release string, names ...string) error {
	return Suite{release, runtime.GOARCH}.UnpackAll(ctx, dir, names...)
}

// UnpackWithoutDependencies is like UnpackRelease, but omits the packages' dependencies.
func UnpackWithoutDependencies(ctx context.Context, dir, release string, names ...string) error {
	return Suite{release, runtime.GOARCH}.download(ctx, dir, append([]string{"download"}, names...))
}

// Suite is the packages of one Debian release for one architecture. Using a Suite changes neither this machine's
// package lists nor dpkg's architectures.
type Suite struct {
	Release      string // a codename, such as bullseye
	Architecture string // amd64 or arm64
}

// UnpackAll extracts packages into dir, with all their dependencies including the C library.
func (s Suite) UnpackAll(ctx context.Context, dir string, names ...string) error {
	return s.download(ctx, dir, append([]string{"install", "-y", "--no-install-recommends", "--download-only"}, names...))
}

// UnpackNewest extracts the package that a metapackage currently depends on into dir. A newer kernel's package is split,
// so its parts are extracted too.
func (s Suite) UnpackNewest(ctx context.Context, dir, meta string) error {
	newest := "?reverse-depends(?exact-name(" + meta + "))"
	kernelParts := "?and(?name(^linux-.*-cloud-),?reverse-depends(" + newest + "))"
	return s.download(ctx, dir, []string{"download", "?or(" + newest + "," + kernelParts + ")"})
}

// FindMirror returns the URL of this machine's Debian mirror. It updates apt's lists if they name none, as on a new
// machine.
func FindMirror(ctx context.Context) (string, error) {
	for updated := false; ; updated = true {
		out, err := exec.CommandContext(ctx, "apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian").Output()
		if mirrors := strings.Fields(string(out)); len(mirrors) > 0 {
			return mirrors[0], nil
		}
		if err != nil || updated {
			return "", errors.Join(errors.New("apt's sources name no mirror of Debian"), err)
		}
		if err := aptGet(ctx, "", "update", "-qq"); err != nil {
			return "", err
		}
	}
}

// repository is a source of Debian packages, with the keyrings that sign its lists.
type repository struct{ url, keyrings string }

const (
	currentKeyring = "/usr/share/keyrings/debian-archive-keyring.gpg"
	// archiveURL has the releases that Debian no longer supports, which its mirrors drop.
	archiveURL      = "http://archive.debian.org/debian"
	archiveKeyrings = currentKeyring + ",/usr/share/keyrings/debian-archive-removed-keys.gpg"
)

// download is downloadAndExtract with the suite's package lists. It falls back to Debian's archive, unless
// KITH_DOWNLOADS=off limits downloads to the sources that this machine has configured.
func (s Suite) download(ctx context.Context, dir string, args []string) error {
	mirror, err := FindMirror(ctx)
	if err != nil {
		return fmt.Errorf("find packages of %s: %w", s.Release, err)
	}
	sources := []repository{{mirror, currentKeyring}}
	if os.Getenv("KITH_DOWNLOADS") != "off" {
		sources = append(sources, repository{archiveURL, archiveKeyrings})
	}
	return s.downloadFromFirst(ctx, sources, dir, args)
}

func (s Suite) downloadFromFirst(ctx context.Context, sources []repository, dir string, args []string) error {
	var errs []error
	for _, from := range sources {
		err := s.downloadFrom(ctx, from, dir, args)
		if err == nil {
			return nil
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

func (s Suite) downloadFrom(ctx context.Context, from repository, dir string, args []string) error {
	release := s.Release
	state, err := os.MkdirTemp("", "kith-apt-")
	if err != nil {
		return fmt.Errorf("find packages of %s: %w", release, err)
	}
	defer os.RemoveAll(state)
	sources, installed, lists := filepath.Join(state, "sources.list"), filepath.Join(state, "status"), filepath.Join(state, "lists")
	source := fmt.Appendf(nil, "deb [signed-by=%s] %s %s main\n", from.keyrings, from.url, release)
	err = errors.Join(os.WriteFile(sources, source, 0o644), os.WriteFile(installed, nil, 0o644), os.MkdirAll(filepath.Join(lists, "partial"), 0o700))
	if err != nil {
		return fmt.Errorf("find packages of %s: %w", release, err)
	}
	isolatedOptions := []string{"-qq", "-o", "Dir::Etc::SourceList=" + sources, "-o", "Dir::Etc::SourceParts=-", "-o", "Dir::State::Lists=" + lists,
		"-o", "Dir::State::status=" + installed, "-o", "Dir::Cache=" + state,
		"-o", "APT::Architecture=" + s.Architecture, "-o", "APT::Architectures=" + s.Architecture}
	if err := aptGet(ctx, "", append(isolatedOptions, "update")...); err != nil {
		return err
	}
	return downloadAndExtract(ctx, dir, slices.Concat(isolatedOptions, args)...)
}

// downloadAndExtract runs an apt-get command that downloads packages, and extracts them into dir.
func downloadAndExtract(ctx context.Context, dir string, args ...string) error {
	downloads, err := os.MkdirTemp("", "kith-deb-")
	if err != nil {
		return fmt.Errorf("download packages: %w", err)
	}
	defer os.RemoveAll(downloads)
	if err := os.Mkdir(filepath.Join(downloads, "partial"), 0o700); err != nil {
		return fmt.Errorf("download packages: %w", err)
	}
	if err := aptGet(ctx, downloads, args...); err != nil {
		return err
	}
	files, err := filepath.Glob(filepath.Join(downloads, "*.deb"))
	if err != nil || len(files) == 0 {
		return fmt.Errorf("apt-get %s: no package came", strings.Join(args, " "))
	}
	for _, file := range files {
		if err := run(ctx, "", "dpkg-deb", "-x", file, dir); err != nil {
			return err
		}
	}
	return nil
}

// aptGet runs apt-get. Downloaded packages go to the directory downloads, unless it is empty.
func aptGet(ctx context.Context, downloads string, args ...string) error {
	// Concurrent test stages take turns, because apt-get fails at once if another one has locked the package lists.
	lock, err := os.Open("/etc/apt")
	if err != nil {
		return fmt.Errorf("this needs Debian's apt: %w", err)
	}
	defer lock.Close()
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX); err != nil {
		return fmt.Errorf("lock %s: %w", lock.Name(), err)
	}
	// If another apt process holds dpkg's lock, wait for it instead of failing.
	options := []string{"-o", "DPkg::Lock::Timeout=600", "-o", "APT::Sandbox::User=root"}
	if downloads != "" {
		options = append(options, "-o", "Dir::Cache::archives="+downloads)
	}
	return run(ctx, downloads, "apt-get", append(options, args...)...)
}

func run(ctx context.Context, dir, name string, args ...string) error {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "DEBIAN_FRONTEND=noninteractive", "LC_ALL=C")
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%s %s: %w\n%s", name, strings.Join(args, " "), err, bytes.TrimSpace(out.Bytes()))
	}
	return nil
}
