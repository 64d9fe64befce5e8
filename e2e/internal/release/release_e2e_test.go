//go:build e2e

package release

import (
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/testport"
)

const releaseVersion = "v0.0.1-rc.1"

// TestPublishedReleaseCanBeInstalled builds a release, pushes it to a registry on loopback, and installs it outside the
// checkout: with the CLI from a release archive, with the published chart, and with the CLI from `go install`. The
// last is built from the last commit, without uncommitted changes.
func TestPublishedReleaseCanBeInstalled(t *testing.T) {
	r := newImageRegistry(t)
	r.serve(t)
	fixture.RunCommand(t, fixture.RepoPath(t), nil, "make", "release", "VERSION="+releaseVersion, "REGISTRY="+r.address+"/team")
	fixture.Eventually(t, func() error { return exec.Command("curl", "-fs", "http://"+r.address+"/v2/").Run() })
	fixture.RunCommand(t, fixture.RepoPath(t), nil, "make", "publish", "REGISTRY="+r.address+"/team")
	dir, name := fixture.RepoPath(t, "build", "release"), r.address+"/team/kith"
	digest := strings.TrimSpace(fixture.RunCommand(t, "", nil, fixture.ToolPath(t, "crane"), "digest", name+":"+releaseVersion))
	image := name + ":" + releaseVersion + "@" + digest
	fixture.CheckContains(t, fixture.RunCommand(t, "", nil, fixture.ToolPath(t, "crane"), "manifest", image), `"amd64"`, `"arm64"`)
	fixture.CheckContains(t, fixture.RunCommand(t, dir, nil, "cat", "kith.yaml"), "image: "+image)
	checkReleaseArtifacts(t, dir)

	unpacked := t.TempDir()
	fixture.RunCommand(t, unpacked, nil, "tar", "-xf", filepath.Join(dir, "kith-"+releaseVersion+"-linux-"+runtime.GOARCH+".tar.gz"))
	installed, commit := goInstallCLI(t)
	released := filepath.Join(unpacked, "kith")
	withCLI := func(flags ...string) func(*testing.T, *fixture.Cluster) {
		return func(t *testing.T, l *fixture.Cluster) {
			fixture.CheckContains(t, l.RunKith(0, append([]string{"install"}, flags...)...), image)
		}
	}
	withHelm := func(t *testing.T, l *fixture.Cluster) {
		helm := func(args ...string) string {
			return fixture.RunCommand(t, unpacked, nil, append([]string{fixture.ToolPath(t, "helm"), "--kubeconfig", l.Kubeconfig(), "-n", "kith-system"}, args...)...)
		}
		helm("install", "kith", "oci://"+r.address+"/team/charts/kith", "--plain-http", "--version="+releaseVersion[1:], "--create-namespace")
		fixture.CheckContains(t, helm("get", "manifest", "kith"), "image: "+name+"@"+digest)
	}
	for _, by := range []struct {
		name, cli, version string
		install            func(*testing.T, *fixture.Cluster)
	}{
		{"archive", released, releaseVersion, withCLI()},
		{"helm", released, releaseVersion, withHelm},
		{"go-install", installed, commit, withCLI("--image=" + image)},
	} {
		t.Run(by.name, func(t *testing.T) {
			fixture.CheckContains(t, fixture.RunCommand(t, "", nil, by.cli, "--version"), by.version)
			l := fixture.Up(t, cluster.Spec{Name: fixture.ClusterName("release"), Nodes: 2}, artifacts.Demo)
			l.CLI = fixture.CLIOptions{Path: by.cli, RequestTimeout: time.Minute}
			for _, n := range l.Members {
				// each node pulls from its own loopback address, so run a registry server in each node's network
				// namespace
				r.serve(t, "nsenter", "--net=/run/netns/"+n.Name)
			}
			l.WaitForNodes()
			by.install(t, l)
			fixture.Must(t, l.WaitReady(t.Context()))
			l.RunKith(0, "status", "--wait")
			l.RunKith(0, "test")
			fixture.CheckContains(t, l.RunKith(0, "version"), by.version, releaseVersion)
		})
	}
}

func checkReleaseArtifacts(t *testing.T, dir string) {
	t.Helper()
	verified := fixture.RunCommand(t, dir, nil, "sha256sum", "--check", "checksums.txt")
	entries, err := os.ReadDir(dir)
	fixture.Must(t, err)
	sboms := 0
	for _, e := range entries {
		if e.Name() != "checksums.txt" && e.Name() != "krew.yaml" {
			fixture.CheckContains(t, verified, e.Name()+": OK")
		}
		if strings.HasSuffix(e.Name(), ".sbom.json") {
			if sboms++; !strings.Contains(fixture.RunCommand(t, dir, nil, "cat", e.Name()), "pkg:golang/k8s.io/client-go@") {
				t.Errorf("%s does not list client-go", e.Name())
			}
		}
	}
	var krew struct {
		Spec struct {
			Version   string
			Platforms []struct{ URI, SHA256 string }
		}
	}
	fixture.Must(t, yaml.Unmarshal([]byte(fixture.RunCommand(t, dir, nil, "cat", "krew.yaml")), &krew))
	if len(krew.Spec.Platforms) != 5 || sboms != 5+2 || krew.Spec.Version != releaseVersion {
		t.Errorf("want 5 archives, and an SBOM for each and for 2 images: got %+v and %d SBOMs", krew.Spec, sboms)
	}
	for _, p := range krew.Spec.Platforms {
		archive, err := os.ReadFile(filepath.Join(dir, filepath.Base(p.URI)))
		if fixture.Must(t, err); fmt.Sprintf("%x", sha256.Sum256(archive)) != p.SHA256 {
			t.Errorf("krew.yaml has the wrong checksum for %s", p.URI)
		}
	}
}

// goInstallCLI runs `go install` for the CLI at the last commit, with the module's Git URL redirected to a local clone.
func goInstallCLI(t *testing.T) (cli, commit string) {
	t.Helper()
	const module = "github.com/kithnet/kith"
	dir := t.TempDir()
	fixture.RunCommand(t, dir, nil, "git", "clone", "--quiet", "--bare", fixture.RepoPath(t), "kith.git")
	commit = strings.TrimSpace(fixture.RunCommand(t, fixture.RepoPath(t), nil, "git", "rev-parse", "HEAD"))
	fixture.RunCommand(t, dir, []string{
		"GOBIN=" + dir, "GOPRIVATE=" + module, "GIT_ALLOW_PROTOCOL=file",
		"GIT_CONFIG_COUNT=1", "GIT_CONFIG_KEY_0=url.file://" + dir + "/kith.git.insteadOf", "GIT_CONFIG_VALUE_0=https://" + module,
	}, "go", "install", module+"/cmd/kith@"+commit)
	return filepath.Join(dir, "kith"), commit[:12]
}

// imageRegistry is Debian's build of the CNCF Distribution registry.
type imageRegistry struct{ program, config, address string }

func newImageRegistry(t *testing.T) imageRegistry {
	t.Helper()
	dir := t.TempDir()
	// Only unpack the package, because installing it would start a server.
	fixture.RunCommand(t, fixture.RepoPath(t, "e2e"), nil, "go", "run", "./cmd/packages", "-unpack", dir, "docker-registry")
	address := testport.Reserve(t).String()
	config := fmt.Sprintf("version: 0.1\nstorage: {filesystem: {rootdirectory: %q}}\nhttp: {addr: %q}\n", filepath.Join(dir, "storage"), address)
	return imageRegistry{filepath.Join(dir, "usr/bin/docker-registry"), fixture.WriteTempFile(t, config), address}
}

// serve runs a registry server until the test ends. All servers of r share one storage directory. prefix is an optional
// wrapper command, such as nsenter.
func (r imageRegistry) serve(t *testing.T, prefix ...string) {
	t.Helper()
	args := append(prefix, r.program, "serve", r.config)
	cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
	fixture.Must(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
}
