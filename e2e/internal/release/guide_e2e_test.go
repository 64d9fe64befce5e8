//go:build e2e

package release

import (
	"fmt"
	"os/exec"
	"testing"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

// TestInstallGuideBuildsAndPushesImage runs the steps of the installation guide that need no cluster, with a registry
// on loopback. Package installer runs the remaining steps.
func TestInstallGuideBuildsAndPushesImage(t *testing.T) {
	fixture.Must(t, fixture.NewBuilder(t).EnsurePackages(t.Context(), "skopeo"))
	r := newImageRegistry(t)
	r.serve(t)
	fixture.Eventually(t, func() error { return exec.Command("curl", "-fs", "http://"+r.address+"/v2/").Run() })
	plainHTTP := fixture.WriteTempFile(t, fmt.Sprintf("[[registry]]\nlocation = %q\ninsecure = true\n", r.address))
	// The registry has no TLS. A function that bash imports from the environment passes that setting to skopeo.
	term := fixture.NewTerminal(t, []string{`BASH_FUNC_skopeo%%=() { command skopeo --registries-conf=` + plainHTTP + ` "$@"; }`})
	page := fixture.ReadPage(t, "docs/install/README.md").Replace("registry.example.com", r.address)
	term.Follow(page.Section("Get the CLI"))
	term.Follow(page.Section("Build the image"))
	fixture.Must(t, term.Run(t.Context(), fixture.Command{Script: `test "$(type -P kith)" = "$PWD/bin/kith"
skopeo inspect --raw docker://$image | grep arm64`}))
}
