//go:build e2e

package kind_test

import (
	"context"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/kind"
)

// followGuides does what a new user does: the README's quick start, and then the two guides that follow it. It runs
// their commands as printed, and compares the results with the output that the pages show.
func followGuides(t *testing.T, cluster *kind.Cluster) {
	// The environment presents the private engine as the user's, so make kind finds the cluster and installs Kith.
	term := fixture.NewTerminal(t, append(cluster.Environment(), "KIND_FLAGS=-name="+cluster.Name))
	readme := fixture.ReadPage(t, "README.md")
	term.RunPage(readme.Section("Quick start"))
	// The introduction's other block starts the demo and the tests.
	term.RunPage(readme.Introduction().OnlyBlocks("console"))
	verifyEncryption(t, cluster, term)
	term.RunPage(fixture.ReadPage(t, "docs/policy/first-policy.md"))
}

// verifyEncryption runs the guide's check while all its captures run on one node. The node image has no tcpdump, so the
// host's program runs in the node's network namespace.
func verifyEncryption(t *testing.T, cluster *kind.Cluster, term fixture.Terminal) {
	fixture.Must(t, fixture.NewBuilder(t).EnsurePackages(t.Context(), "tcpdump"))
	inspect := func(node, format string) string {
		out, err := cluster.Shell(t.Context(), "", "docker inspect --format '"+format+"' "+cluster.Name+"-"+node)
		fixture.Must(t, err)
		return strings.TrimSpace(out)
	}
	page := fixture.ReadPage(t, "docs/operations/verify-encryption.md").Replace(
		"MTU 1440", "MTU "+strconv.Itoa(podMTU),
		"10.244.0.0/16", podSubnet, "OTHER_NODE_IP", inspect("control-plane", "{{.NetworkSettings.Networks.kind.IPAddress}}"))
	enterNode := []string{"nsenter", "--net", "--target", inspect("worker", "{{.State.Pid}}")}

	ctx, pressCtrlC := context.WithCancel(t.Context())
	var captures sync.WaitGroup
	defer captures.Wait()
	defer pressCtrlC()
	for _, capture := range append(page.Section("2.").Commands(), page.Section("3.").Commands()...) {
		onNode := fixture.NewTerminal(t, nil, enterNode...)
		captures.Go(func() {
			if err := onNode.Run(ctx, capture); err != nil {
				t.Error(err)
			}
		})
	}
	term.RunPage(page.Section("1."))
}
