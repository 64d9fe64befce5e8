//go:build kernel

package kernel

import (
	"net"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

const testMask = 0xfe000000

// createMarkedEntries creates count conntrack entries, cycling through marks.
func createMarkedEntries(t testing.TB, from, to net.IP, count int, marks ...uint32) {
	t.Helper()
	family := netlink.InetFamily(unix.AF_INET6)
	if from.To4() != nil {
		family, from, to = unix.AF_INET, from.To4(), to.To4()
	}
	h, err := netlink.NewHandle(unix.NETLINK_NETFILTER)
	if err != nil {
		t.Fatal(err)
	}
	defer h.Close()
	for n := range count {
		client, server := uint16(n), uint16(80+n>>16)
		flow := netlink.ConntrackFlow{
			FamilyType: uint8(family), TimeOut: 1000, Mark: marks[n%len(marks)], ProtoInfo: &netlink.ProtoInfoTCP{State: 3},
			Forward: netlink.IPTuple{SrcIP: from, DstIP: to, SrcPort: client, DstPort: server, Protocol: unix.IPPROTO_TCP},
			Reverse: netlink.IPTuple{SrcIP: to, DstIP: from, SrcPort: server, DstPort: client, Protocol: unix.IPPROTO_TCP},
		}
		if err := h.ConntrackCreate(netlink.ConntrackTable, family, &flow); err != nil {
			t.Fatalf("create entry %d: %v", n, err)
		}
	}
}

// TestClearMarksKeepsMarksOfOtherSoftware uses more entries than fit in one netlink dump message, to check that
// updating entries while the dump is still running works.
func TestClearMarksKeepsMarksOfOtherSoftware(t *testing.T) {
	enterNewNetns(t)
	marks := []uint32{0, 0x06000000, 0xfe000000, 0x80, 0x4b000000}
	createMarkedEntries(t, net.ParseIP("10.0.0.1"), net.ParseIP("10.0.0.2"), 2500, marks...)
	createMarkedEntries(t, net.ParseIP("fd00::1"), net.ParseIP("fd00::2"), 2500, marks...)
	remaining, err := New("/proc/sys").ClearMarks(testMask)
	if d := cmp.Diff([]uint32{0x4a000000}, remaining); err != nil || d != "" {
		t.Errorf("remaining values (-want +got):\n%s%v", d, err)
	}
	got := map[uint32]int{}
	for _, family := range []netlink.InetFamily{unix.AF_INET, unix.AF_INET6} {
		entries, err := netlink.ConntrackTableList(netlink.ConntrackTable, family)
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range entries {
			got[e.Mark]++
		}
	}
	if d := cmp.Diff(map[uint32]int{0: 3000, 0x80: 1000, 0x4b000000: 1000}, got); d != "" {
		t.Errorf("entries by mark (-want +got):\n%s", d)
	}
}

// BenchmarkClearMarks clears the fast path marks of 100,000 conntrack entries.
func BenchmarkClearMarks(b *testing.B) {
	enterNewNetns(b)
	for b.Loop() {
		b.StopTimer()
		if err := netlink.ConntrackTableFlush(netlink.ConntrackTable); err != nil {
			b.Fatal(err)
		}
		createMarkedEntries(b, net.ParseIP("10.0.0.1"), net.ParseIP("10.0.0.2"), 100_000, 0x06000000)
		b.StartTimer()
		if remaining, err := New("/proc/sys").ClearMarks(testMask); err != nil || len(remaining) > 0 {
			b.Fatal(remaining, err)
		}
	}
}
