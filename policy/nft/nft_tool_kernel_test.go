//go:build kernel

package nft

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/internal/nfttest"
)

func TestNftToolCanListAndReloadTable(t *testing.T) {
	ns, other := kithtest.NewNamespace(t), kithtest.NewNamespace(t)
	table, copied := openTable(t, ns, withoutOwner()), openTable(t, other, withoutOwner())
	want := fullRuleset()
	nfttest.Reconcile(t, table, want)
	printed := nfttest.RunNft(t, ns, "", "--stateless", "list", "ruleset")
	// Also list the table with the host's own nft binary, even if KITH_NFT selects another one.
	nfttest.RunNftBinary(t, "nft", ns, "", "list", "ruleset")
	nfttest.RunNft(t, other, printed, "-f", "-")
	if diff := cmp.Diff(printed, nfttest.RunNft(t, other, "", "--stateless", "list", "ruleset")); diff != "" {
		t.Errorf("the listing changed after reloading it (-first +second):\n%s", diff)
	}
	nfttest.CheckRuleset(t, copied, want)
	if t.Failed() || testing.Verbose() {
		t.Log(printed)
	}
}
