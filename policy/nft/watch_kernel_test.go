//go:build kernel

package nft

import (
	"context"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/internal/nfttest"
	"github.com/kithnet/kith/policy/ruleset"
)

func receivesWithin(changed <-chan struct{}, timeout time.Duration) bool {
	select {
	case _, ok := <-changed:
		return ok
	case <-time.After(timeout):
		return false
	}
}

func TestWatchReportsOnlyOtherProcessesChanges(t *testing.T) {
	ns := kithtest.NewNamespace(t)
	table, other := openTable(t, ns, withoutOwner()), openTable(t, ns, withoutOwner())
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	changed := table.Watch(ctx)
	want, _ := rulesetWithElements(20000)
	nfttest.Reconcile(t, table, want)
	if receivesWithin(changed, shortTimeout) {
		t.Error("Watch reported the table's own write")
	}
	nfttest.MustRead(t, other)
	one := ruleset.Transaction{AddElements: []ruleset.ElementChange{{Set: "many", Key: podIPKey(20001)}}}
	if err := other.Apply(ctx, one); err != nil {
		t.Fatal(err)
	}
	if !receivesWithin(changed, longTimeout) {
		t.Error("Watch missed another process's element")
	}
	nfttest.Reconcile(t, other, ruleset.Ruleset{})
	if !receivesWithin(changed, longTimeout) {
		t.Error("Watch missed the deletion of sets and chains")
	}
	for receivesWithin(changed, shortTimeout) {
	}
	cancel()
	select {
	case <-changed:
	case <-time.After(longTimeout):
		t.Error("the channel does not close when the context ends")
	}
}

func TestWatchReportsFlushButNotOtherTables(t *testing.T) {
	ns := kithtest.NewNamespace(t)
	table := openTable(t, ns, withoutOwner())
	changed := table.Watch(t.Context())
	nfttest.Reconcile(t, table, fullRuleset())
	nfttest.RunNft(t, ns, "add table inet other; add set inet other s { type mark; }", "-f", "-")
	if receivesWithin(changed, shortTimeout) {
		t.Error("Watch reported a change of another table")
	}
	nfttest.RunNft(t, ns, "", "flush", "ruleset")
	if !receivesWithin(changed, longTimeout) {
		t.Error("Watch missed the deletion of the table")
	}
	nfttest.Reconcile(t, table, fullRuleset())
	nfttest.CheckRuleset(t, table, fullRuleset())
}
