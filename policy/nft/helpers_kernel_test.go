//go:build kernel

package nft

import (
	"testing"

	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// withoutOwner opens the table without the owner flag, so that a test can change it from another process.
func withoutOwner() Option { return func(o *options) { o.unowned = true } }

// isOwner reports whether this process owned the table at its last read or write.
func (t *Table) isOwner() bool {
	t.socket.mu.Lock()
	defer t.socket.mu.Unlock()
	return t.socket.ownership.createFlags != 0 && t.socket.ownership.currentFlags == t.socket.ownership.createFlags
}

func openTable(t testing.TB, ns netns.NsHandle, opts ...Option) *Table {
	t.Helper()
	table, err := Open(append([]Option{InNamespace(int(ns))}, opts...)...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { table.Close() })
	return table
}

// kernelGeneration returns the nftables generation ID, which every commit in the namespace increments.
func kernelGeneration(t testing.TB, table *Table) uint32 {
	t.Helper()
	out, err := table.readSocket.request(unix.NFT_MSG_GETGEN, 0)
	if err != nil || len(out) != 1 {
		t.Fatalf("read generation: %v, %d answers", err, len(out))
	}
	for _, a := range attributes(out[0]) {
		if a.typ == unix.NFTA_GEN_ID {
			return number(a.data)
		}
	}
	t.Fatal("no generation in the answer")
	return 0
}
