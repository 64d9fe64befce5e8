//go:build kernel

package kernel

import (
	"flag"
	"net"
	"net/netip"
	"runtime"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/policy/conntrack"
)

var connectionCount = flag.Int("connections", 40_000, "number of conntrack entries in the test of the scan's memory")

// enterNewNetns locks the test's goroutine to its thread and moves the thread to a new network namespace. The thread is
// never unlocked, so it exits when the test ends.
func enterNewNetns(t testing.TB) {
	t.Helper()
	runtime.LockOSThread()
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		t.Fatalf("make a network namespace, which needs root: %v", err)
	}
}

// createEntries creates count TCP conntrack entries between two IPs, each with different ports.
func createEntries(t testing.TB, from, to string, count int) {
	t.Helper()
	source, destination := netip.MustParseAddr(from), netip.MustParseAddr(to)
	family := netlink.InetFamily(unix.AF_INET)
	if source.Is6() {
		family = unix.AF_INET6
	}
	h, err := netlink.NewHandle(unix.NETLINK_NETFILTER)
	if err != nil {
		t.Fatal(err)
	}
	defer h.Close()
	for n := range count {
		flow := netlink.ConntrackFlow{
			FamilyType: uint8(family), TimeOut: 1000, ProtoInfo: &netlink.ProtoInfoTCP{State: 3},
			Forward: netlink.IPTuple{SrcIP: net.IP(source.AsSlice()), DstIP: net.IP(destination.AsSlice()), SrcPort: uint16(n), DstPort: uint16(80 + n>>16), Protocol: 6},
			Reverse: netlink.IPTuple{SrcIP: net.IP(destination.AsSlice()), DstIP: net.IP(source.AsSlice()), SrcPort: uint16(80 + n>>16), DstPort: uint16(n), Protocol: 6},
		}
		if err := h.ConntrackCreate(netlink.ConntrackTable, family, &flow); err != nil {
			t.Fatalf("make connection %d: %v", n, err)
		}
	}
}

func countByClient(t testing.TB, table Table) map[string]int {
	t.Helper()
	out := map[string]int{}
	err := table.Each(func(c conntrack.Connection, _ func() conntrack.EntryKey) {
		out[c.ClientIP.String()]++
		if c.Class.Protocol != 6 || c.Class.State != 3 || c.Timeout < time.Minute || c.Timeout > 1000*time.Second {
			t.Errorf("got %+v, want an established TCP entry with a timeout of 60 to 1000 s", c)
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// TestDeleteByIPRemovesOnlyEntriesOfGivenIPs checks that DeleteByIP removes the entries in which one of the IPs is
// client or server, in both IP families, and no other entries.
func TestDeleteByIPRemovesOnlyEntriesOfGivenIPs(t *testing.T) {
	t.Run("small table with one full dump", func(t *testing.T) { checkDeleteByIP(t, 300) })
	t.Run("large table with filtered dumps and several batches", func(t *testing.T) { checkDeleteByIP(t, max(4*dumpOverheadEntries, maxDeleteBatch)+1) })
}

func checkDeleteByIP(t *testing.T, many int) {
	enterNewNetns(t)
	table := New("/proc/sys")
	for _, c := range []struct {
		from, to string
		count    int
	}{{"10.1.0.5", "10.1.0.6", many}, {"10.1.0.6", "10.1.0.7", 30}, {"10.1.0.7", "10.1.0.5", 3}, {"fd00::5", "fd00::6", 40}, {"fd00::6", "fd00::7", 4}} {
		createEntries(t, c.from, c.to, c.count)
	}
	if count, capacity, err := table.Usage(); err != nil || count != many+77 || capacity < count {
		t.Errorf("Fill = %d, %d, %v, want a count of %d", count, capacity, err, many+77)
	}
	if err := table.DeleteByIP([]netip.Addr{netip.MustParseAddr("10.1.0.5"), netip.MustParseAddr("fd00::5"), netip.MustParseAddr("10.1.0.99")}); err != nil {
		t.Fatal(err)
	}
	if got := countByClient(t, table); len(got) != 2 || got["10.1.0.6"] != 30 || got["fd00::6"] != 4 {
		t.Errorf("unexpected remaining entries by client: %v", got)
	}
}

// TestDeleteSparesNewEntryWithSameTuple checks that a stale key does not delete a newer connection with the same IPs
// and ports.
func TestDeleteSparesNewEntryWithSameTuple(t *testing.T) {
	enterNewNetns(t)
	table := New("/proc/sys")
	createEntries(t, "10.1.0.5", "10.1.0.6", 3)
	var names []conntrack.EntryKey
	if err := table.Each(func(_ conntrack.Connection, name func() conntrack.EntryKey) { names = append(names, name()) }); err != nil {
		t.Fatal(err)
	}
	if err := netlink.ConntrackTableFlush(netlink.ConntrackTable); err != nil {
		t.Fatal(err)
	}
	// Conntrack IDs depend on the entry's memory address. Fill the freed slots with unrelated entries, so that the
	// recreated entries get new IDs.
	createEntries(t, "10.1.0.8", "10.1.0.6", 100)
	createEntries(t, "10.1.0.5", "10.1.0.6", 3)
	if deleted, err := table.Delete(names); deleted != 0 || err != nil {
		t.Errorf("Delete = %d, %v, want 0, nil", deleted, err)
	}
	if got := countByClient(t, table); got["10.1.0.5"] != 3 {
		t.Errorf("unexpected remaining entries by client: %v", got)
	}
}

// TestScanMemoryIsIndependentOfTableSize checks that counting the entries of a large table and picking entries
// to evict retain little memory.
func TestScanMemoryIsIndependentOfTableSize(t *testing.T) {
	enterNewNetns(t)
	count := *connectionCount
	table := New("/proc/sys")
	createEntries(t, "10.244.1.5", "10.244.1.6", count)
	createEntries(t, "10.244.1.7", "10.244.1.6", 100)
	counter := conntrack.NewEntryCounter(conntrack.NewIPClassifier([]netip.Prefix{netip.MustParsePrefix("10.244.1.0/24")}, nil, nil))
	kept := heapGrowth(func() any {
		timedScan(t, table, "count", func(c conntrack.Connection, _ func() conntrack.EntryKey) { counter.Count(c) })
		return counter
	})
	if kept > 1<<20 {
		t.Errorf("a Census of %d entries retains %d KB, want at most 1024", count, kept>>10)
	}
	j := counter.Evaluate(count, conntrack.LimiterState{}, time.Now())
	picked := conntrack.NewEvictionSelector[conntrack.EntryKey](counter, j)
	kept = heapGrowth(func() any { timedScan(t, table, "pick", picked.Offer); return picked })
	if maxBytes := uint64(conntrack.MaxEvictions * 256); kept > maxBytes {
		t.Errorf("a Selection from %d entries retains %d KB, want at most %d", count, kept>>10, maxBytes>>10)
	}
	start := time.Now()
	names := picked.Selected()
	deleted, err := table.Delete(names)
	t.Logf("%d deleted in %s", deleted, time.Since(start))
	if err != nil || deleted != len(names) || deleted == 0 {
		t.Errorf("deleted %d of %d entries (error %v), want all", deleted, len(names), err)
	}
	start = time.Now()
	if err := table.DeleteByIP([]netip.Addr{netip.MustParseAddr("10.244.1.7")}); err != nil {
		t.Fatal(err)
	}
	t.Logf("100 of an address deleted in %s", time.Since(start))
	left := countByClient(t, table)
	if left["10.244.1.7"] != 0 || left["10.244.1.5"] != count-deleted {
		t.Errorf("got remaining entries %v, want %d of 10.244.1.5 and none of 10.244.1.7", left, count-deleted)
	}
}

func timedScan(t *testing.T, table Table, what string, do func(conntrack.Connection, func() conntrack.EntryKey)) {
	t.Helper()
	start := time.Now()
	if err := table.Each(do); err != nil {
		t.Fatal(err)
	}
	t.Logf("%s: %s", what, time.Since(start))
}

// heapGrowth returns how many heap bytes remain allocated after do, including its result.
func heapGrowth(do func() any) uint64 {
	var before, after runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	kept := do()
	runtime.GC()
	runtime.ReadMemStats(&after)
	runtime.KeepAlive(kept)
	return max(after.HeapAlloc, before.HeapAlloc) - before.HeapAlloc
}
