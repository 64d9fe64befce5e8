package ipam

import (
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/kithtest"
)

// writeSampleJournal performs a fixed sequence of calls that writes every kind of journal entry to dir. Each directory
// in testdata/released holds the journal that the same sequence wrote in that release. Never regenerate those files.
func writeSampleJournal(t *testing.T, dir string) {
	t.Helper()
	key := func(id string) cni.Key { return cni.Key{ContainerID: id, IfName: "eth0"} }
	for _, ids := range [][]string{{"a", "b", "c"}, {"d", "e", "f"}} {
		s, err := Open(dir)
		if err != nil {
			t.Fatal(err)
		}
		err = s.SetCIDRs([]netip.Prefix{netip.MustParsePrefix("10.1.0.0/24"), netip.MustParsePrefix("fd00::/64")})
		for _, id := range ids {
			_, failed := s.Allocate(cni.NewAttachment(cni.Request{
				Key: key(id), Netns: "/run/netns/" + id, Pod: cni.Pod{Namespace: "shop", Name: id, UID: "uid-" + id}, Config: cni.NetConf{Name: "kith"},
			}, 1420))
			err = errors.Join(err, failed)
		}
		if err := errors.Join(err, s.Commit(key(ids[0])), s.Release(key(ids[1])), s.Close()); err != nil {
			t.Fatal(err)
		}
	}
}

// TestJournalFormatIsCompatibleWithReleases also covers e1667523, 46d732a5, 6f7a5da8, 0dbba369, 639240e9 and 1150133e,
// which write the same bytes as c242c0ec. So does 426e4e5e for a store without holds.
func TestJournalFormatIsCompatibleWithReleases(t *testing.T) {
	dir := t.TempDir()
	writeSampleJournal(t, dir)
	written, err := os.ReadFile(filepath.Join(dir, journalFileName))
	if err != nil {
		t.Fatal(err)
	}
	for release, network := range map[string]string{"4c741f4": "", "81b3b15": "kith", "75ce8d8": "kith", "c242c0ec": "kith"} {
		data, err := os.ReadFile(filepath.Join("testdata/released", release, journalFileName))
		if err != nil {
			t.Fatal(err)
		}
		st, err := parseJournal(data)
		if err != nil {
			t.Fatalf("%s: %v", release, err)
		}
		addresses := func(last string) []netip.Addr {
			return []netip.Addr{netip.MustParseAddr("10.1.0." + last), netip.MustParseAddr("fd00::" + last)}
		}
		want := map[cni.Key]cni.Attachment{}
		for id, last := range map[string]string{"a": "2", "c": "4", "d": "5", "f": "7"} {
			a := cni.NewAttachment(cni.Request{Key: cni.Key{ContainerID: id, IfName: "eth0"}, Netns: "/run/netns/" + id}, 1420)
			a.Pod = cni.Pod{Namespace: "shop", Name: id, UID: "uid-" + id}
			a.Network = network
			a.Addresses = addresses(last)
			a.Complete = id == "a" || id == "d"
			want[a.Key] = a
		}
		if !reflect.DeepEqual(st.records, want) || !reflect.DeepEqual(st.freed.order, append(addresses("3"), addresses("6")...)) {
			t.Errorf("%s: read %+v and free addresses %v, want %+v", release, st.records, st.freed.order, want)
		}
		if (release == "75ce8d8" || release == "c242c0ec") && string(written) != string(data) {
			t.Errorf("a rollback to %s needs\n%s\nbut this build writes\n%s", release, data, written)
		}
	}
}

// writeSampleHolds performs a fixed sequence of calls that leaves two holds and two recently freed IPs, in both compacted
// and appended entries. testdata/released/426e4e5e holds the journal that the same sequence wrote in that release. Never
// regenerate that file.
func writeSampleHolds(l *holdLab) {
	l.add("a")
	l.silent = []string{"n2"}
	l.add("b")
	l.del("a")
	l.restart()
	time.Sleep(time.Second)
	l.silent = []string{"n2", "n3", "n4"}
	l.add("c")
	l.del("b")
}

func TestHeldIPsOfReleaseOpenWhole(t *testing.T) {
	data, err := os.ReadFile(filepath.Join("testdata/released/426e4e5e", journalFileName))
	if err != nil {
		t.Fatal(err)
	}
	inHoldLab(t, func(l *holdLab) {
		writeSampleHolds(l)
		written := l.store.state
		l.journal = memoryJournal{data: data}
		l.restart()
		read := l.store.state
		for _, h := range slices.Concat(written.holds, read.holds) {
			slices.SortFunc(h.IPs, netip.Addr.Compare) // a hold's IPs have no order
		}
		expectEqualState(l.T, written, read)
		want := []hold{
			{Nodes: []string{"n2"}, IPs: kithtest.Addrs("10.1.0.2")},
			{Nodes: []string{"n3", "n4"}, IPs: kithtest.Addrs("10.1.0.2", "10.1.0.3")},
		}
		if !reflect.DeepEqual(read.holds, want) {
			l.Errorf("got the holds %v, want %v", read.holds, want)
		}
		if got := len(read.recentlyFreed); got != 2 {
			l.Errorf("got %d recently freed IPs, want 2", got)
		}
		l.requireChurnOver("10.1.0.5", "10.1.0.6")
	})
}
