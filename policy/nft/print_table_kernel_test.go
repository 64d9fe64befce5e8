//go:build kernel

package nft

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/internal/nfttest"
)

// TestPrintMatchesAppliedRuleset checks that Print shows the applied ruleset without disturbing the table's owner, and
// returns an error if there is no table.
func TestPrintMatchesAppliedRuleset(t *testing.T) {
	ns := kithtest.NewNamespace(t)
	table := openTable(t, ns)
	want := fullRuleset()
	for _, round := range []string{"first", "again"} {
		nfttest.Reconcile(t, table, want)
		var got strings.Builder
		must(t, "print "+round, PrintTable(t.Context(), &got, Option{NamespaceFD: int(ns)}))
		if diff := cmp.Diff(want.String(), got.String()); diff != "" {
			t.Errorf("%s (-written +printed):\n%s", round, diff)
		}
	}
	var none strings.Builder
	if err := PrintTable(t.Context(), &none, Option{NamespaceFD: int(kithtest.NewNamespace(t))}); err == nil || !strings.Contains(err.Error(), "has no table") {
		t.Errorf("without a table: %v, %s", err, &none)
	}
}
