//go:build kernel

package nft

import (
	"errors"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/internal/nfttest"
	"github.com/kithnet/kith/policy/internal/transition"
	"github.com/kithnet/kith/policy/ruleset"
)

// mustOwn fails the test unless this process owns the table.
func mustOwn(t testing.TB, table *Table) {
	t.Helper()
	nfttest.MustRead(t, table)
	if !table.isOwner() {
		t.Fatal("this process does not own the table")
	}
}

// TestTableOwnedByAnotherProcessReturnsErrOwned checks that a table is neither read nor changed while another process
// owns it, and is adopted after that process exits.
func TestTableOwnedByAnotherProcessReturnsErrOwned(t *testing.T) {
	nfttest.RequireOwnedTables(t)
	ns := kithtest.NewNamespace(t)
	first, second := openTable(t, ns), openTable(t, ns)
	nfttest.Reconcile(t, first, fullRuleset())
	if _, err := second.Read(t.Context()); !errors.Is(err, ErrOwned) {
		t.Errorf("Read: got %v, want ErrOwned", err)
	}
	second.setSpecs, second.planner = map[string]ruleset.SetSpec{}, transition.New(ruleset.Ruleset{}, func(ruleset.Transaction) bool { return true })
	if err := second.Apply(t.Context(), ruleset.Transaction{DeleteChains: []string{"allowed"}}); err == nil {
		t.Error("a chain of another process's table was deleted")
	}
	must(t, "end", first.Close())
	nfttest.CheckRuleset(t, second, fullRuleset())
	mustOwn(t, second)
	nfttest.Reconcile(t, second, ruleset.Ruleset{})
}

// TestUnownedTableIsOwnedOnceRecreated checks that a table created without an owner is updated in place, and becomes
// owned only when it is recreated.
func TestUnownedTableIsOwnedOnceRecreated(t *testing.T) {
	nfttest.RequireOwnedTables(t)
	ns := kithtest.NewNamespace(t)
	before, table := openTable(t, ns, withoutOwner()), openTable(t, ns)
	nfttest.Reconcile(t, before, fullRuleset())
	nfttest.CheckRuleset(t, table, fullRuleset())
	if table.isOwner() {
		t.Error("reading an unowned table took ownership of it")
	}
	must(t, "write", table.Apply(t.Context(), ruleset.Transaction{AddChains: []ruleset.ChainSpec{{Name: "more"}}}))
	if _, ok := nfttest.MustRead(t, table).Chains["more"]; !ok || table.isOwner() {
		t.Errorf("got chain present %t, table owned %t; want true, false", ok, table.isOwner())
	}
	before.conn.DelTable(before.nftTable)
	must(t, "delete table", before.conn.Flush())
	nfttest.Reconcile(t, table, fullRuleset())
	mustOwn(t, table)
	table.conn.DelTable(table.nftTable)
	table.conn.AddTable(&nftables.Table{Name: ruleset.Table, Family: nftables.TableFamilyINet})
	must(t, "recreate table", table.conn.Flush())
	mustOwn(t, table)
}

// TestFeatureProbesCommitNothing checks that probing for kernel features leaves the nftables generation unchanged.
func TestFeatureProbesCommitNothing(t *testing.T) {
	ns := kithtest.NewNamespace(t)
	table := openTable(t, ns)
	before := kernelGeneration(t, table)
	var limit, reset error
	kithtest.InNamespace(t, ns, func() { limit, reset = CheckRateLimits(), CheckTCPReset() })
	if err := errors.Join(limit, reset); err != nil {
		t.Error(err)
	}
	openTable(t, ns)
	if after := kernelGeneration(t, table); after != before {
		t.Errorf("got generation %d, want %d", after, before)
	}
	var unknown error
	kithtest.InNamespace(t, ns, func() { unknown = probeExpr(&expr.Lookup{SourceRegister: 1, SetName: "missing"}) })
	if unknown == nil {
		t.Error("probing an invalid expression returned no error")
	}
}
