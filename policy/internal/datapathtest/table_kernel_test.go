//go:build kernel

package datapathtest

import (
	"testing"

	"github.com/vishvananda/netns"

	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/ruleset"
)

func openTable(t testing.TB, ns netns.NsHandle, opts ...nft.Option) *nft.Table {
	t.Helper()
	table, err := nft.Open(append([]nft.Option{{NamespaceFD: int(ns)}}, opts...)...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { table.Close() })
	return table
}

// createUnownedTable creates an empty nftables table inet kith without the owner flag, as on kernels before 6.9. An
// nft.Table updates an existing unowned table in place, so other processes can still change the table. Call
// createUnownedTable before the first Read.
func (l *lab) createUnownedTable() {
	l.Helper()
	conn, _ := l.addForeignTable(ruleset.Table)
	must(l, "create an unowned table", conn.Flush())
	// Reopen the table, so that Table.Watch does not report the creation as an external change.
	must(l, "close the table", l.table.Close())
	l.table = openTable(l, l.router.ns)
}
