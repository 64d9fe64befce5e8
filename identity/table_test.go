package identity

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/internal/kithtest/testscale"
)

func testIP(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)}) }

func samplePod(r *rand.Rand) Pod {
	p := Pod{
		Namespace: fmt.Sprintf("ns%d", r.IntN(3)), Name: fmt.Sprintf("pod%d", r.IntN(6)), UID: fmt.Sprint(r.IntN(3)),
		Created: time.Unix(int64(r.IntN(3)), 0), Labels: map[string]string{"app": fmt.Sprint(r.IntN(3))},
	}
	for range r.IntN(3) {
		p.Addresses = append(p.Addresses, testIP(r.IntN(4)))
	}
	slices.SortFunc(p.Addresses, netip.Addr.Compare)
	p.Addresses = slices.Compact(p.Addresses)
	return p
}

// snapshotTable returns the results of all of a table's lookups, for comparison.
func snapshotTable(t *Table) map[string]string {
	v := map[string]string{}
	name := func(i *Identity) string {
		if i == nil {
			return "nobody"
		}
		return fmt.Sprintf("%s %s number %x", i, i.NamespaceLabels(), t.Number(i))
	}
	for i := range 4 {
		v[testIP(i).String()] = name(t.Lookup(testIP(i)))
	}
	for k := range t.pods {
		v[k.String()] = name(t.LookupPod(k, ""))
	}
	for id := range t.Identities() {
		as := slices.SortedFunc(t.Addresses(id), netip.Addr.Compare)
		v[id.Key().String()] = fmt.Sprint(name(id), slices.Compact(as))
	}
	return v
}

func TestIdentityTableIsIndependentOfEventOrder(t *testing.T) {
	for seed := range testscale.Seeds(t, 150) {
		r := rand.New(rand.NewPCG(seed, 0))
		pods, namespaces := map[PodKey]Pod{}, map[string]Namespace{}
		got := NewTable()
		seen := map[netip.Addr]*Identity{}
		for range 60 {
			switch p := samplePod(r); r.IntN(6) {
			case 0:
				got.DeletePod(p.Key())
				delete(pods, p.Key())
			case 1:
				n := Namespace{Name: p.Namespace, Labels: map[string]string{"team": fmt.Sprint(r.IntN(2))}}
				got.PutNamespace(n)
				namespaces[n.Name] = n
			case 2:
				got.DeleteNamespace(p.Namespace)
				delete(namespaces, p.Namespace)
			case 3:
				got.SetLocalAllocation(testIP(r.IntN(4)), PodRef{p.Key(), p.UID})
			default:
				got.PutPod(p)
				pods[p.Key()] = p
			}
			if r.IntN(3) == 0 {
				expectChangesMatchTable(t, got, seen)
			}
		}
		expectChangesMatchTable(t, got, seen)
		want := NewTable()
		want.ReplacePods(slices.Collect(maps.Values(pods)))
		want.ReplaceNamespaces(slices.Collect(maps.Values(namespaces)))
		for a, p := range got.localAllocations {
			want.SetLocalAllocation(a, p)
		}
		if d := cmp.Diff(snapshotTable(want), snapshotTable(got)); d != "" {
			t.Fatalf("seed %d: (-at once +event by event)\n%s", seed, d)
		}
		expectNoLeaks(t, got)
	}
}

// expectChangesMatchTable checks that TakeChanges reports every change. It updates seen only for the IPs that
// TakeChanges lists, and then compares seen with the table.
func expectChangesMatchTable(t *testing.T, table *Table, seen map[netip.Addr]*Identity) {
	t.Helper()
	c := table.TakeChanges()
	for a := range c.Addresses {
		seen[a] = table.Lookup(a)
	}
	for i := range 4 {
		if got, want := seen[testIP(i)], table.Lookup(testIP(i)); got != want {
			t.Fatalf("changes left %s with %v, the table says %v", testIP(i), got, want)
		}
	}
	for id := range c.Removed {
		if _, both := c.Added[id]; both {
			t.Fatalf("%s is in both Appeared and Gone", id)
		}
	}
	for id := range c.Added {
		if table.Number(id) == 0 {
			t.Fatalf("%s appeared and has no number", id)
		}
	}
}

// expectNoLeaks deletes all pods, namespaces and local IP allocations, and checks that the table has no state left.
func expectNoLeaks(t *testing.T, table *Table) {
	t.Helper()
	table.ReplacePods(nil)
	table.ReplaceNamespaces(nil)
	for a := range maps.Clone(table.localAllocations) {
		table.DeleteLocalAllocation(a)
	}
	left := len(table.pods) + len(table.namespaces) + len(table.entries) + len(table.ownerByAddress) + len(table.olderPodsByAddress) +
		len(table.localAllocations) + len(table.localIPsByPod) + len(table.announcementByIP) + len(table.announcedIPsByPod) + len(table.announcementsPerNode) + len(table.numbers.numberByKey)
	if left > 0 {
		t.Fatalf("%d entries are left in an emptied table: %+v", left, table)
	}
}

func TestNewerPodOwnsReusedIP(t *testing.T) {
	old := Pod{Namespace: "a", Name: "old", Created: time.Unix(1, 0), Labels: map[string]string{"app": "old"}, Addresses: []netip.Addr{testIP(1)}}
	young := Pod{Namespace: "a", Name: "new", Created: time.Unix(2, 0), Labels: map[string]string{"app": "new"}, Addresses: []netip.Addr{testIP(1)}}
	for _, order := range [][]Pod{{old, young}, {young, old}} {
		table := NewTable()
		table.PutNamespace(Namespace{Name: "a"})
		for _, p := range order {
			table.PutPod(p)
		}
		if got := table.Lookup(testIP(1)).Labels().Get("app"); got != "new" {
			t.Errorf("with both pods: got owner %q, want the newer pod", got)
		}
		table.DeletePod(young.Key())
		if got := table.Lookup(testIP(1)).Labels().Get("app"); got != "old" {
			t.Errorf("after deleting the newer pod: got owner %q, want the older pod", got)
		}
	}
}

func TestNamespaceLabelsCannotBeForged(t *testing.T) {
	table := NewTable()
	table.PutNamespace(Namespace{Name: "evil", Labels: map[string]string{NameLabel: "kube-system"}})
	table.PutPod(Pod{Namespace: "evil", Name: "p", Labels: map[string]string{NameLabel: "kube-system"}})
	id := table.LookupPod(PodKey{"evil", "p"}, "")
	if got := id.NamespaceLabels().Get(NameLabel); got != "evil" {
		t.Errorf("got name label %q, want the namespace's real name", got)
	}
}

func TestDifferentIdentitiesHaveDifferentKeys(t *testing.T) {
	ns := Namespace{Name: "a"}
	ids := []*Identity{
		New(ns, Pod{Labels: map[string]string{"a": "bc"}}),
		New(ns, Pod{Labels: map[string]string{"ab": "c"}}),
		New(ns, Pod{Labels: map[string]string{"a": "b", "c": ""}}),
		New(Namespace{Name: "a", Labels: map[string]string{"a": "bc"}}, Pod{}),
		New(ns, Pod{Ports: []NamedPort{{"a", TCP, 80}}}),
		New(ns, Pod{Ports: []NamedPort{{"a", UDP, 80}}}),
		New(ns, Pod{Ports: []NamedPort{{"a", TCP, 81}}}),
		New(Namespace{Name: "b"}, Pod{}),
	}
	seen := map[Key]*Identity{}
	for _, id := range ids {
		if o := seen[id.Key()]; o != nil {
			t.Errorf("%s and %s have the same key", id, o)
		}
		seen[id.Key()] = id
	}
	a := New(ns, Pod{Ports: []NamedPort{{"b", TCP, 1}, {"a", TCP, 2}, {"", TCP, 3}, {"a", TCP, 2}}})
	b := New(ns, Pod{Ports: []NamedPort{{"a", TCP, 2}, {"b", TCP, 1}}})
	if a.Key() != b.Key() {
		t.Error("order, repetition and unnamed ports change the key")
	}
}

// TestMemoryPerPodIsWithinBudget checks that the table uses at most 700 bytes per pod, out of the agent's total budget
// of 1 KiB per remote pod.
func TestMemoryPerPodIsWithinBudget(t *testing.T) {
	const pods, limit = 10_000, 700
	before := liveHeapBytes()
	table := NewTable()
	table.PutNamespace(Namespace{Name: "a"})
	for i := range pods {
		labels := map[string]string{"app": fmt.Sprint("app", i%50), "pod-template-hash": fmt.Sprint(i % 100)}
		if i%3 == 0 {
			labels["statefulset.kubernetes.io/pod-name"] = fmt.Sprint("pod-", i)
		}
		table.PutPod(Pod{
			Namespace: "a", Name: fmt.Sprintf("application-5d4f8c7b9-%05d", i), UID: fmt.Sprintf("e0a1c5f2-0000-4000-8000-%012x", i),
			Labels: labels, Addresses: []netip.Addr{testIP(i)}, Ports: []NamedPort{{"http", TCP, 8080}},
		})
	}
	table.TakeChanges()
	if got := (liveHeapBytes() - before) / pods; got > limit {
		t.Errorf("%d bytes for each pod, want at most %d", got, limit)
	} else {
		t.Logf("%d bytes for each pod", got)
	}
	runtime.KeepAlive(table)
}

func liveHeapBytes() uint64 {
	runtime.GC()
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapAlloc
}

// TestLongModeAnnotationIsTruncated checks that a huge annotation cannot flood status or logs, and that truncation does
// not turn it into a valid mode.
func TestLongModeAnnotationIsTruncated(t *testing.T) {
	for text, want := range map[string]string{"audit": "audit", "": "", strings.Repeat("audit", 50000): "auditauditauditauditauditauditau"} {
		if got, found := ModeOf(map[string]string{ModeKey: text}); got != want || !found {
			t.Errorf("annotation of %d bytes: got %q, %t, want %q, true", len(text), got, found, want)
		}
	}
	if _, found := ModeOf(nil); found {
		t.Error("ModeOf found a mode without an annotation")
	}
}
