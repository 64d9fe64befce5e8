//go:build kernel

package datapathtest

import (
	"testing"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/internal/nfttest"
)

//kith:guest
func TestDeepestRulesetLoads(t *testing.T) {
	l, want := newLab(t), rulesetWithLogging(deepestCluster())
	nfttest.Reconcile(t, l.table, want)
	nfttest.CheckRuleset(t, l.table, want)
}

func TestNftToolCanListAndReloadBothPasses(t *testing.T) {
	ns := kithtest.NewNamespace(t)
	table := openTable(t, ns)
	nfttest.Reconcile(t, table, rulesetWithLogging(deepestCluster()))
	must(t, "close the table", table.Close()) // a reloaded table has no owner either
	nfttest.ListAndReload(t, ns)
}
