package identity

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/internal/kithtest/testscale"
)

var announcementExpiry = time.Unix(1000, 0)

func newAnnouncement(node, pod string, sequence uint64, addresses ...int) Announcement {
	h := Announcement{Node: node, Sequence: sequence, Expires: announcementExpiry}
	if pod != "" {
		h.PodRef = PodRef{PodKey{"a", pod}, "uid-" + pod}
	}
	for _, i := range addresses {
		h.Addresses = append(h.Addresses, testIP(i))
	}
	return h
}

// podOnNodeN1 returns a pod on node n1 whose status has the given IPs, if any.
func podOnNodeN1(name string, created int64, addresses ...int) Pod {
	p := Pod{Namespace: "a", Name: name, UID: "uid-" + name, Created: time.Unix(created, 0), Labels: map[string]string{"app": name}, Node: "n1"}
	for _, i := range addresses {
		p.Addresses = append(p.Addresses, testIP(i))
	}
	return p
}

// TestAnnouncedIPBelongsToPodUntilSuperseded checks that an announcement applies only to a
// pod on that node. The pod's status, a later announcement, the pod's deletion or the announcement's expiry must
// override it.
func TestAnnouncedIPBelongsToPodUntilSuperseded(t *testing.T) {
	type do = func(*Table)
	announce := func(h Announcement) do { return func(t *Table) { t.PutAnnouncement(h) } }
	put := func(p Pod) do { return func(t *Table) { t.PutPod(p) } }
	ended, other, moved := podOnNodeN1("x", 1), podOnNodeN1("x", 1), podOnNodeN1("x", 1)
	ended.Node = ""
	other.UID = "uid-other"
	moved.Node = "n2"
	tests := []struct {
		name  string
		steps []do
		want  string // app label of the pod that owns testIP(1), or "" for none
	}{
		{"hint after the pod", []do{put(podOnNodeN1("x", 1)), announce(newAnnouncement("n1", "x", 1, 1))}, "x"},
		{"hint before the pod", []do{announce(newAnnouncement("n1", "x", 1, 1)), put(podOnNodeN1("x", 1))}, "x"},
		{"hint before the pod is scheduled", []do{put(ended), announce(newAnnouncement("n1", "x", 1, 1)), put(podOnNodeN1("x", 1))}, "x"},
		{"labels change", []do{announce(newAnnouncement("n1", "x", 1, 1)), put(Pod{Namespace: "a", Name: "x", UID: "uid-x", Labels: map[string]string{"app": "y"}, Node: "n1"})}, "y"},
		{"hint for another node's pod", []do{put(podOnNodeN1("x", 1)), announce(newAnnouncement("n2", "x", 1, 1))}, ""},
		{"hints from two nodes", []do{announce(newAnnouncement("n1", "x", 1, 1)), announce(newAnnouncement("n2", "x", 9, 2)), put(podOnNodeN1("x", 1))}, "x"},
		{"pod has another UID", []do{put(other), announce(newAnnouncement("n1", "x", 1, 1))}, ""},
		{"pod arrives later with another UID", []do{announce(newAnnouncement("n1", "x", 1, 1)), put(other)}, ""},
		{"hint without a UID", []do{put(Pod{Namespace: "a", Name: "x", Node: "n1"}), announce(Announcement{PodRef: PodRef{PodKey{"a", "x"}, ""}, Node: "n1", Addresses: []netip.Addr{testIP(1)}, Expires: announcementExpiry})}, ""},
		{"status no longer lists the IP", []do{put(podOnNodeN1("x", 1)), announce(newAnnouncement("n1", "x", 1, 1)), put(podOnNodeN1("x", 1, 1)), put(podOnNodeN1("x", 1))}, ""},
		{"pod terminated", []do{put(podOnNodeN1("x", 1)), announce(newAnnouncement("n1", "x", 1, 1)), put(ended)}, ""},
		{"pod deleted", []do{put(podOnNodeN1("x", 1)), announce(newAnnouncement("n1", "x", 1, 1)), func(t *Table) { t.DeletePod(PodKey{"a", "x"}) }}, ""},
		{"pod replaced under the same name", []do{put(podOnNodeN1("x", 1)), announce(newAnnouncement("n1", "x", 1, 1)), put(other)}, ""},
		{"pod moved to another node", []do{put(podOnNodeN1("x", 1)), announce(newAnnouncement("n1", "x", 1, 1)), put(moved)}, ""},
		{"hint expired", []do{put(podOnNodeN1("x", 1)), announce(newAnnouncement("n1", "x", 1, 1)), func(t *Table) { t.ExpireAnnouncements(announcementExpiry, announcementExpiry) }}, ""},
		{"hint not yet expired", []do{put(podOnNodeN1("x", 1)), announce(newAnnouncement("n1", "x", 1, 1)), func(t *Table) { t.ExpireAnnouncements(announcementExpiry.Add(-1), announcementExpiry.Add(-1)) }}, "x"},
		{"withdrawn", []do{put(podOnNodeN1("x", 1)), announce(newAnnouncement("n1", "x", 1, 1)), announce(newAnnouncement("n1", "", 2, 1))}, ""},
		{"withdrawn, then a delayed older hint", []do{put(podOnNodeN1("x", 1)), announce(newAnnouncement("n1", "", 2, 1)), announce(newAnnouncement("n1", "x", 1, 1))}, ""},
		{"IP reused", []do{put(podOnNodeN1("x", 2)), put(podOnNodeN1("y", 1)), announce(newAnnouncement("n1", "x", 1, 1)), announce(newAnnouncement("n1", "y", 2, 1))}, "y"},
		{"IP reused, then a delayed older hint", []do{put(podOnNodeN1("x", 2)), put(podOnNodeN1("y", 1)), announce(newAnnouncement("n1", "y", 2, 1)), announce(newAnnouncement("n1", "x", 1, 1))}, "y"},
		{"IP reused, then withdrawn", []do{put(podOnNodeN1("x", 2)), put(podOnNodeN1("y", 1)), announce(newAnnouncement("n1", "x", 1, 1)), announce(newAnnouncement("n1", "y", 2, 1)), announce(newAnnouncement("n1", "", 3, 1))}, ""},
		{"IP reused, then listed in the status", []do{put(podOnNodeN1("x", 2)), announce(newAnnouncement("n1", "x", 1, 1)), announce(newAnnouncement("n1", "y", 2, 1)), put(podOnNodeN1("y", 1, 1))}, "y"},
		{"an older pod's status still lists the IP", []do{put(podOnNodeN1("x", 2)), put(podOnNodeN1("y", 1, 1)), announce(newAnnouncement("n1", "x", 1, 1))}, "x"},
	}
	for _, tt := range tests {
		table := NewTable()
		table.PutNamespace(Namespace{Name: "a"})
		seen := map[netip.Addr]*Identity{}
		for _, step := range tt.steps {
			step(table)
			expectChangesMatchTable(t, table, seen)
		}
		got := ""
		if id := table.Lookup(testIP(1)); id != nil {
			got = id.Labels().Get("app")
		}
		if got != tt.want {
			t.Errorf("%s: got owner %q, want %q", tt.name, got, tt.want)
		}
		table.ExpireAnnouncements(announcementExpiry, announcementExpiry)
		expectNoLeaks(t, table)
	}
}

// TestIPOwnershipIsIndependentOfAnnouncementOrder randomly interleaves announcements and API events, and
// expects the same final table. Only the API events of each pod stay in order. Statuses and announcements name
// different IPs, because the order of arrival decides some conflicts between the two.
func TestIPOwnershipIsIndependentOfAnnouncementOrder(t *testing.T) {
	for seed := range testscale.Seeds(t, 300) {
		r := rand.New(rand.NewPCG(seed, 1))
		var sequences [][]func(*Table)
		for i := range 5 {
			p := samplePod(r)
			p.Name = fmt.Sprint("pod", i)
			p.UID = fmt.Sprint(i)
			p.Addresses = nil
			events := []func(*Table){func(t *Table) { t.PutPod(p) }}
			for range r.IntN(3) {
				p.Node = fmt.Sprint("n", r.IntN(2))
				if r.IntN(3) == 0 {
					p.Addresses = []netip.Addr{testIP(4 + r.IntN(4))}
				}
				last := p
				events = append(events, func(t *Table) { t.PutPod(last) })
			}
			sequences = append(sequences, events)
		}
		for i := range 8 {
			node := r.IntN(2) // each node owns two of the four IPs
			h := Announcement{Node: fmt.Sprint("n", node), Sequence: uint64(i), Addresses: []netip.Addr{testIP(2*node + r.IntN(2))}, Expires: announcementExpiry}
			if k := r.IntN(6); k < 5 {
				h.PodRef = PodRef{PodKey{fmt.Sprint("ns", r.IntN(3)), fmt.Sprint("pod", k)}, fmt.Sprint(k)}
			}
			sequences = append(sequences, []func(*Table){func(t *Table) { t.PutAnnouncement(h) }})
		}
		for i := range 3 {
			sequences = append(sequences, []func(*Table){func(t *Table) { t.PutNamespace(Namespace{Name: fmt.Sprint("ns", i)}) }})
		}
		want := applyInterleaved(t, sequences, r)
		for range 4 {
			if d := cmp.Diff(want, applyInterleaved(t, sequences, r)); d != "" {
				t.Fatalf("seed %d: (-one order +another)\n%s", seed, d)
			}
		}
	}
}

// applyInterleaved applies the event sequences to a new table in a random interleaving, and returns a snapshot of the
// table.
func applyInterleaved(t *testing.T, sequences [][]func(*Table), r *rand.Rand) map[string]string {
	t.Helper()
	var turns []int
	for i, events := range sequences {
		for range events {
			turns = append(turns, i)
		}
	}
	r.Shuffle(len(turns), func(i, j int) { turns[i], turns[j] = turns[j], turns[i] })
	table, next, seen := NewTable(), make([]int, len(sequences)), map[netip.Addr]*Identity{}
	for _, i := range turns {
		sequences[i][next[i]](table)
		next[i]++
		expectChangesMatchTable(t, table, seen)
	}
	v := snapshotTable(table)
	table.ExpireAnnouncements(announcementExpiry, announcementExpiry)
	expectNoLeaks(t, table)
	return v
}

// TestAnnouncementFloodFromOneNodeDoesNotAffectOthers checks that the limit on stored announcements
// applies to each node separately.
func TestAnnouncementFloodFromOneNodeDoesNotAffectOthers(t *testing.T) {
	table := NewTable()
	table.PutNamespace(Namespace{Name: "a"})
	for i := range 5 * maxAnnouncementsPerNode {
		table.PutAnnouncement(newAnnouncement("n2", "flood", uint64(i), i))
	}
	if got := len(table.announcementByIP); got != maxAnnouncementsPerNode {
		t.Errorf("got %d stored hints from one node, want %d", got, maxAnnouncementsPerNode)
	}
	table.PutPod(podOnNodeN1("x", 1))
	table.PutAnnouncement(newAnnouncement("n1", "x", 1, 5*maxAnnouncementsPerNode))
	if table.Lookup(testIP(5*maxAnnouncementsPerNode)) == nil {
		t.Error("another node's hint was ignored")
	}
	table.PutAnnouncement(newAnnouncement("n2", "", 5*maxAnnouncementsPerNode, 0))
	if w := table.announcementByIP[testIP(0)]; w.pod != (PodRef{}) {
		t.Errorf("%v still has an IP that its node withdrew", w.pod)
	}
}

func TestLatestAnnouncementOverridesOutdatedStatus(t *testing.T) {
	type do = func(*Table)
	assign := func(pod string, sequence uint64) do {
		return func(t *Table) { t.PutAnnouncement(newAnnouncement("n1", pod, sequence, 1)) }
	}
	withdraw := func(sequence uint64) do { return assign("", sequence) }
	put := func(p Pod) do { return func(t *Table) { t.PutPod(p) } }
	list := func(all ...Pod) do { return func(t *Table) { t.ReplacePods(all) } }
	flood := func(t *Table) {
		for i := range maxAnnouncementsPerNode {
			t.PutAnnouncement(newAnnouncement("n1", "", 1, 2+i))
		}
	}
	later := announcementExpiry.Add(time.Hour)
	outage := func(t *Table) { t.ExpireAnnouncements(later, time.Time{}) }
	recovery := func(t *Table) { t.ExpireAnnouncements(later, later) }
	// The pod that gets the IP second was created first, so creation times give the wrong owner.
	old, pending, next := podOnNodeN1("old", 2, 1), podOnNodeN1("next", 1), podOnNodeN1("next", 1, 1)
	firstSandbox := podOnNodeN1("next", 1, 2)
	for name, tt := range map[string]struct {
		steps []do
		want  string
	}{
		"withdrawn":                                {[]do{put(old), withdraw(1), outage}, ""},
		"withdrawn, then a stale list":             {[]do{put(old), withdraw(1), outage, list(old)}, ""},
		"withdrawn and deleted, then a stale list": {[]do{put(old), withdraw(1), list(), list(old)}, ""},
		"withdrawn twice before the status":        {[]do{assign("old", 1), withdraw(2), withdraw(3), put(old)}, ""},
		"reassigned to an unknown pod":             {[]do{put(old), assign("next", 1), outage}, ""},
		"reassigned to a known pod":                {[]do{list(old, pending), assign("next", 1), outage}, "next"},
		"reassigned, and in both statuses":         {[]do{put(old), assign("next", 1), put(next), outage}, "next"},
		"reassigned before the old status":         {[]do{assign("next", 1), outage, put(old)}, ""},
		"reassigned and withdrawn":                 {[]do{put(old), assign("next", 1), withdraw(2), outage, list(old)}, ""},
		"reassigned, then a late hint":             {[]do{put(old), assign("next", 2), outage, assign("old", 1)}, ""},
		"reassigned at the limit of hints":         {[]do{put(old), flood, assign("next", 2)}, ""},
		"withdrawn by another node":                {[]do{put(old), func(t *Table) { t.PutAnnouncement(newAnnouncement("n2", "", 1, 1)) }}, "old"},
		"reassigned by the CIDR's next node":       {[]do{put(old), withdraw(1), func(t *Table) { t.PutAnnouncement(newAnnouncement("n2", "next", 1, 1)) }, outage}, ""},
		"late withdrawal":                          {[]do{assign("next", 2), put(next), withdraw(1)}, "next"},
		"next announcement lost":                   {[]do{put(old), withdraw(1), list(next)}, "next"},
		"withdrawal and next announcement lost":    {[]do{assign("old", 1), put(old), list(next)}, "next"},
		"new sandbox with the same IP":             {[]do{put(old), withdraw(1), assign("old", 2), outage}, "old"},
		"the same IP, announcement lost":           {[]do{put(old), withdraw(1), recovery}, "old"},
		"new sandbox with another IP":              {[]do{put(firstSandbox), assign("next", 1), outage}, "next"},
		"new sandbox before the first status":      {[]do{assign("next", 1), put(firstSandbox)}, "next"},
	} {
		table := NewTable()
		table.PutNamespace(Namespace{Name: "a"})
		seen := map[netip.Addr]*Identity{}
		for _, step := range tt.steps {
			step(table)
			expectChangesMatchTable(t, table, seen)
		}
		got := ""
		if p, found := table.PodWithIP(testIP(1)); found {
			got = p.Name
		}
		if got != tt.want {
			t.Errorf("%s: got owner %q, want %q", name, got, tt.want)
		}
		recovery(table)
		expectNoLeaks(t, table)
	}
}
