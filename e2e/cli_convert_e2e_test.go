//go:build e2e

package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestConvertedPoliciesAreValid checks that the API server accepts every policy that the table tests of `kith policy
// convert` generate.
func TestConvertedPoliciesAreValid(t *testing.T) {
	t.Parallel()
	file := filepath.Join(sharedCluster.RepoRoot, "cli", "convert", "testdata", "output.json")
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	out := kubectl(t.Context(), t, "create", "--dry-run=server", "--validate=strict", "-f", file)
	if got, want := strings.Count(out, " created "), strings.Count(string(text), "\n"); got != want || want == 0 {
		t.Errorf("%d of %d policies were accepted:\n%s", got, want, out)
	}
}
