//go:build e2e

package release

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/node"
)

const (
	installPage = "docs/install/README.md"
	imagesPage  = "docs/install/images.md"
	// exampleNodes are the SSH destinations that the pages print.
	exampleNodes = "node1 node2 node3"
)

// TestGuidesInstallUpgradeAndRollBackWithoutRegistry runs the printed commands in a copy of the checkout. Before the
// rollback, a kubelet deletes its unused images.
func TestGuidesInstallUpgradeAndRollBackWithoutRegistry(t *testing.T) {
	dir := t.TempDir()
	fixture.RunCommand(t, fixture.RepoPath(t), nil, "bash", "-o", "pipefail", "-c",
		`git ls-files -zco --exclude-standard | tar -c --null --ignore-failed-read -T - | tar -x -C "$0"`, dir)
	c := fixture.Up(t, cluster.Spec{Name: fixture.ClusterName("release"), Nodes: 3}, artifacts.Demo)
	c.CLI = fixture.CLIOptions{Path: filepath.Join(dir, "bin", "kith"), RequestTimeout: time.Minute}
	c.MustKubectl("-n", "kube-system", "scale", "deployment/coredns", "--replicas=0") // the kubelet deletes its image below
	c.WaitForNodes()
	term := newTerminal(c, dir)
	run := func(script string) { c.Must(term.Run(t.Context(), fixture.Command{Script: script})) }
	builtTag := func() string {
		return strings.Fields(fixture.RunCommand(t, dir, nil, "grep", "tag:", "build/values.yaml"))[1]
	}
	install, images := fixture.ReadPage(t, installPage), fixture.ReadPage(t, imagesPage)
	upgrade := fixture.ReadPage(t, "docs/install/upgrade.md")

	term.RunPage(install)
	oldTag := builtTag()
	checkAgentVersions(c, oldTag)

	steps := upgrade.Section("Upgrade").Commands()
	run(steps[0].Script)
	// The new version has other sources, and the VERSION that make derives from a Git tag.
	run("echo '// The next version.' >>cmd/kith/main.go; VERSION=" + artifacts.KithVersion)
	for _, section := range []string{"Get the CLI", "Build the image", "Import the image"} {
		term.RunPage(install.Section(section))
	}
	run(`test "$image" != "$previous"`)
	for _, step := range steps[1:] {
		run(step.Script)
	}
	newTag := builtTag()
	checkAgentVersions(c, newTag)

	c.Must(fixture.Contains(collectImages(c, artifacts.BusyboxImage), oldTag, newTag))
	term.RunPage(upgrade.Section("Roll back"))
	checkAgentVersions(c, oldTag)

	run("previous=$image")
	term.RunPage(images.Section("Keep and remove images"))
	collectImages(c, newTag)

	// These nodes do not import from a directory, so only the copy is checked.
	term.RunPage(images.Section("Copy to a directory"))
	run("ssh node3 sudo cmp - " + cluster.K3sDataDir + "/agent/images/kith-" + newTag + ".tar <$archive")
}

// collectImages puts one worker under disk pressure, until its kubelet has deleted all images that it may delete. The
// image unpinned must be among them. It returns the names of the remaining images.
func collectImages(c *fixture.Cluster, unpinned string) string {
	const worker, config, log = 1, node.ConfigDir + "/kubelet.yaml", "/var/log/kubelet.log"
	requireFreeSpace := func(share string) {
		c.RunOnNode(worker, fmt.Sprintf(`sed -i 's/imagefs.available: "[^"]*"/imagefs.available: "%s"/' %s`, share, config))
		c.Must(c.Kill(c.NodeName(worker), "kubelet"))
	}
	// By default, the kubelet keeps every image for two minutes after its own start.
	c.RunOnNode(worker, "sed -i -e '1i imageMinimumGCAge: 1ms' -e '/^imageMinimumGCAge/d' "+config)
	requireFreeSpace("99.99%")
	c.KubectlWithTimeout("wait", "node/"+c.NodeName(worker), "--for=condition=DiskPressure")
	listImages := func() string { return c.RunOnNode(worker, "ctr -n k8s.io images list -q") }
	c.Await("the kubelet deletes an unused image", func() error {
		if strings.Contains(listImages(), unpinned) {
			return fmt.Errorf("the node still has %s", unpinned)
		}
		return nil
	})
	// Each round of the eviction manager turns to the pods only after it has deleted the images.
	c.RunOnNode(worker, ": >"+log)
	c.Await("the kubelet finishes a round", func() error { return fixture.Contains(c.RunOnNode(worker, "cat "+log), "must evict pod") })
	requireFreeSpace("0%")
	c.KubectlWithTimeout("wait", "node/"+c.NodeName(worker), "--for=condition=DiskPressure=false")
	return listImages()
}

// TestInstallGuideBuildsAndPushesImage runs the manual's steps for a registry, with one on loopback.
func TestInstallGuideBuildsAndPushesImage(t *testing.T) {
	fixture.Must(t, fixture.NewBuilder(t).EnsurePackages(t.Context(), "skopeo"))
	r := newImageRegistry(t)
	r.serve(t)
	fixture.Eventually(t, func() error { return exec.Command("curl", "-fs", "http://"+r.address+"/v2/").Run() })
	plainHTTP := fixture.WriteTempFile(t, fmt.Sprintf("[[registry]]\nlocation = %q\ninsecure = true\n", r.address))
	// The registry has no TLS. A function that bash imports from the environment passes that setting to skopeo.
	term := fixture.NewTerminal(t, []string{`BASH_FUNC_skopeo%%=() { command skopeo --registries-conf=` + plainHTTP + ` "$@"; }`})
	page := fixture.ReadPage(t, installPage)
	term.RunPage(page.Section("Get the CLI"))
	term.RunPage(page.Section("Build the image"))
	term.RunPage(fixture.ReadPage(t, imagesPage).Section("Push to a registry").Replace("registry.example.com", r.address))
	fixture.Must(t, term.Run(t.Context(), fixture.Command{Script: `test "$(type -P kith)" = "$PWD/bin/kith"
skopeo inspect --raw docker://$image | grep arm64`}))
}
