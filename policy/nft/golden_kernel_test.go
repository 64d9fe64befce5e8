//go:build kernel

package nft

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/vishvananda/netns"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/internal/nfttest"
)

const goldenDir = "../compile/testdata"

// TestGoldenRulesetsRoundTrip loads each of the compiler's golden files with the nft tool, copies the table to another
// namespace with Read and Apply, and checks that the copy prints as the golden file.
func TestGoldenRulesetsRoundTrip(t *testing.T) {
	nfttest.RunNft(t, kithtest.NewNamespace(t), "", "--version")
	files, err := filepath.Glob(goldenDir + "/*.delta")
	must(t, "find golden files", err)
	if len(files) == 0 {
		t.Fatal("the compiler's golden files are not here")
	}
	names := []string{"none"}
	for _, file := range files {
		names = append(names, strings.TrimSuffix(filepath.Base(file), ".delta"))
	}
	for _, name := range names {
		t.Run(name, func(t *testing.T) {
			golden := nfttest.GoldenRuleset(t, goldenDir, name)
			byTool, byUs := kithtest.NewNamespace(t), kithtest.NewNamespace(t)
			nfttest.RunNft(t, byTool, golden, "-f", "-")
			nfttest.Reconcile(t, openTable(t, byUs, withoutOwner()), nfttest.MustRead(t, openTable(t, byTool, withoutOwner())))
			if diff := cmp.Diff(golden, readRulesetText(t, byUs)); diff != "" {
				t.Errorf("copied table (-golden +got):\n%s", diff)
			}
			nfttest.ListAndReload(t, byUs)
		})
	}
}

// TestUpgradeRemovesOldSetNames checks that an agent converts the table of an older version (testdata/older.nft), whose
// sets have other names, and leaves none of the old sets behind.
func TestUpgradeRemovesOldSetNames(t *testing.T) {
	nfttest.RunNft(t, kithtest.NewNamespace(t), "", "--version")
	older, err := os.ReadFile("testdata/older.nft")
	must(t, "read the older table", err)
	golden := nfttest.GoldenRuleset(t, goldenDir, "domains")
	ns, other := kithtest.NewNamespace(t), kithtest.NewNamespace(t)
	nfttest.RunNft(t, ns, string(older), "-f", "-")
	nfttest.RunNft(t, other, golden, "-f", "-")
	if readRulesetText(t, ns) == readRulesetText(t, other) {
		t.Fatal("the older table equals the current one, so the test checks nothing")
	}
	nfttest.Reconcile(t, openTable(t, ns, withoutOwner()), nfttest.MustRead(t, openTable(t, other, withoutOwner())))
	if diff := cmp.Diff(golden, readRulesetText(t, ns)); diff != "" {
		t.Errorf("table after the upgrade (-want +got):\n%s", diff)
	}
	if sets := strings.Count(nfttest.RunNft(t, ns, "", "list", "ruleset"), "\tset "); sets != strings.Count(golden, "\tset ") {
		t.Errorf("got %d sets, want as many as in the golden file", sets)
	}
}

func readRulesetText(t testing.TB, ns netns.NsHandle) string {
	t.Helper()
	have := nfttest.MustRead(t, openTable(t, ns, withoutOwner()))
	return have.String()
}
