//go:build e2e

package release

import (
	"crypto/sha256"
	"fmt"
	"net/url"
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
// checkout: with the CLI from a release archive, with the published chart, with the CLI from `go install`, and from the
// image's archive without the registry. `go install` builds the last commit, without uncommitted changes.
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
	installed := goInstallCLI(t)
	released := filepath.Join(unpacked, "kith")
	withCLI := func(flags ...string) func(*testing.T, *fixture.Cluster) {
		return func(t *testing.T, l *fixture.Cluster) {
			r.serveOnNodes(l)
			fixture.CheckContains(t, l.RunKith(0, append([]string{"install"}, flags...)...), image)
		}
	}
	withHelm := func(t *testing.T, l *fixture.Cluster) {
		r.serveOnNodes(l)
		helm := func(args ...string) string {
			return fixture.RunCommand(t, unpacked, nil, append([]string{fixture.ToolPath(t, "helm"), "--kubeconfig", l.Kubeconfig(), "-n", "kith-system"}, args...)...)
		}
		helm("install", "kith", "oci://"+r.address+"/team/charts/kith", "--plain-http", "--version="+releaseVersion[1:], "--create-namespace")
		fixture.CheckContains(t, helm("get", "manifest", "kith"), "image: "+name+"@"+digest)
	}
	withoutRegistry := func(_ *testing.T, l *fixture.Cluster) { installImportedRelease(l, dir) }
	for _, by := range []struct {
		name, cli string
		install   func(*testing.T, *fixture.Cluster)
	}{
		{"archive", released, withCLI()},
		{"helm", released, withHelm},
		{"go-install", installed, withCLI("--image=" + image)},
		{"imported", released, withoutRegistry},
	} {
		t.Run(by.name, func(t *testing.T) {
			fixture.CheckContains(t, fixture.RunCommand(t, "", nil, by.cli, "--version"), releaseVersion)
			l := fixture.Up(t, cluster.Spec{Name: fixture.ClusterName("release"), Nodes: 2}, artifacts.Demo)
			l.CLI = fixture.CLIOptions{Path: by.cli, RequestTimeout: time.Minute}
			l.WaitForNodes()
			by.install(t, l)
			fixture.Must(t, l.WaitReady(t.Context()))
			l.RunKith(0, "status", "--wait")
			l.RunKith(0, "test")
			checkAgentVersions(l, releaseVersion)
		})
	}
}

// TestGoInstallBuildsPullRequestTools runs the command of docs/policy/pull-requests.md in the checkout.
func TestGoInstallBuildsPullRequestTools(t *testing.T) {
	const install = "install ./cmd/kith ./examples/render-gitops"
	fixture.CheckContains(t, fixture.RunCommand(t, fixture.RepoPath(t), nil, "cat", "docs/policy/pull-requests.md"), install)
	bin := t.TempDir()
	fixture.RunCommand(t, fixture.RepoPath(t), []string{"GOBIN=" + bin}, strings.Fields("go "+install)...)
	fixture.RunCommand(t, bin, nil, filepath.Join(bin, "kith"), "--version")
	usage, _ := exec.Command(filepath.Join(bin, "render-gitops")).CombinedOutput() // it fails without arguments
	fixture.CheckContains(t, string(usage), "usage: render-gitops")
}

// installImportedRelease installs the release in dir on two nodes that cannot reach its registry. Until a node has
// imported the archive, the CLI must name that node and the remedy.
func installImportedRelease(c *fixture.Cluster, dir string) {
	const remedy = "Import the image's archive"
	term := newTerminal(c, dir)
	term.RunPage(fixture.ReadPage(c.T, imagesPage).Section("Use a release's archive"))
	importOn := func(node string) {
		term.RunPage(fixture.ReadPage(c.T, installPage).Section("Import the image").Replace(exampleNodes, node))
	}
	first, second := c.NodeName(0), c.NodeName(1)
	fixture.CheckContains(c.T, c.RunKith(1, "install"), "Nodes:  "+first+", "+second+"\n", remedy, "nothing was changed")
	importOn(first)
	fixture.CheckContains(c.T, c.RunKith(1, "install"), "Nodes:  "+second+"\n", remedy, "nothing was changed")
	importOn(second)
	c.RunKith(0, "install")
	fixture.CheckContains(c.T, c.RunKith(1, "install", "--skip-preflight", "--image=127.0.0.1:1/kith:missing"), "node "+c.Name, remedy, "No agent was replaced")
}

// checkAgentVersions checks that every node runs an agent of the given version.
func checkAgentVersions(c *fixture.Cluster, want string) {
	c.T.Helper()
	var versions struct {
		Agents []struct{ Node, Version string }
	}
	c.Must(yaml.Unmarshal([]byte(c.MustKith("version -o json", 0)), &versions))
	if len(versions.Agents) != len(c.Members) {
		c.T.Errorf("got %d agents, want %d", len(versions.Agents), len(c.Members))
	}
	for _, a := range versions.Agents {
		if a.Version != want {
			c.T.Errorf("%s: got version %q, want %s", a.Node, a.Version, want)
		}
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

// goInstallCLI runs `go install` for the CLI at the last commit, first without a tag and then with releaseVersion as
// its tag. It returns the path of the second build.
//
// The module's Git URL is redirected to a temporary repository without the checkout's tags, because Go reports a
// commit's tag as its version. The module cache is temporary too, because it remembers tags and versions.
func goInstallCLI(t *testing.T) string {
	t.Helper()
	const module = "github.com/kithnet/kith"
	dir := t.TempDir()
	repository, cli := filepath.Join(dir, "kith.git"), filepath.Join(dir, "kith")
	inCheckout := func(args ...string) string {
		return strings.TrimSpace(fixture.RunCommand(t, fixture.RepoPath(t), nil, args...))
	}
	inCheckout("git", "init", "--bare", "--initial-branch=main", repository)
	inCheckout("go", "mod", "download")
	// The dependencies come from the usual module cache, where go.sum has verified them.
	dependencies := url.URL{Scheme: "file", Path: inCheckout("go", "env", "GOMODCACHE") + "/cache/download"}
	goCommand := filepath.Join(inCheckout("go", "env", "GOROOT"), "bin", "go")
	env := []string{
		"GOBIN=" + dir, "GOMODCACHE=" + filepath.Join(dir, "modules"), "GOTOOLCHAIN=local",
		"GOPROXY=" + dependencies.String(), "GOSUMDB=off", "GONOPROXY=" + module, "GIT_ALLOW_PROTOCOL=file",
		"GIT_CONFIG_COUNT=1", "GIT_CONFIG_KEY_0=url.file://" + repository + ".insteadOf", "GIT_CONFIG_VALUE_0=https://" + module,
	}
	for _, build := range []struct{ ref, version string }{
		{"refs/heads/main", inCheckout("git", "rev-parse", "HEAD")[:12]},
		{"refs/tags/" + releaseVersion, releaseVersion},
	} {
		inCheckout("git", "push", "--no-verify", "--no-follow-tags", repository, "HEAD:"+build.ref)
		fixture.RunCommand(t, dir, env, goCommand, "install", "-modcacherw", module+"/cmd/kith@"+build.version)
		fixture.CheckContains(t, fixture.RunCommand(t, dir, nil, cli, "--version"), build.version)
	}
	return cli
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

// serveOnNodes runs a server in each node's network namespace, because a node pulls from its own loopback address.
func (r imageRegistry) serveOnNodes(c *fixture.Cluster) {
	for i, n := range c.Members {
		r.serve(c.T, "nsenter", "--net="+fixture.NodeNetns(n.Name))
		c.RunOnNode(i, "curl -fs --retry 60 --retry-delay 1 --retry-connrefused http://"+r.address+"/v2/")
	}
}
