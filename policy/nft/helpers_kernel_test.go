//go:build kernel

package nft

import (
	"testing"
	"time"

	"github.com/vishvananda/netns"
)

const (
	shortTimeout = 300 * time.Millisecond // how long to wait for an event that must not happen
	longTimeout  = 5 * time.Second        // how long to wait for an event that must happen
)

func must(t testing.TB, what string, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("%s: %v", what, err)
	}
}

// withoutOwner opens the table without the owner flag, so that a test can change it from another process.
func withoutOwner() Option { return Option{unowned: true} }

// isOwner reports whether this process owned the table at its last read or write.
func (t *Table) isOwner() bool {
	t.writeSocket.mu.Lock()
	defer t.writeSocket.mu.Unlock()
	return t.writeSocket.ownership.createFlags != 0 && t.writeSocket.ownership.currentFlags == t.writeSocket.ownership.createFlags
}

func openTable(t testing.TB, ns netns.NsHandle, opts ...Option) *Table {
	t.Helper()
	table, err := Open(append([]Option{{NamespaceFD: int(ns)}}, opts...)...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { table.Close() })
	return table
}

// kernelGeneration returns the nftables generation ID, which every commit in the namespace increments.
func kernelGeneration(t testing.TB, table *Table) uint32 {
	t.Helper()
	generation, err := (&Reader{socket: table.readSocket}).generation()
	if err != nil {
		t.Fatal(err)
	}
	return generation
}
