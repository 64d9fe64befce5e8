package identity

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest/testscale"
)

func TestNodeDoesNotContradictPodThatMayBeRunning(t *testing.T) {
	p := podOnNodeN1("x", 1, 1)
	for name, prepare := range map[string]func(*Table){
		"pod of another CNI plugin":  func(t *Table) { t.ReplacePods([]Pod{p}) },
		"no UID from the runtime":    func(t *Table) { t.ReplacePods([]Pod{p}); t.SetLocalAllocation(testIP(1), PodRef{Pod: p.Key()}) },
		"no UID, and an unknown pod": func(t *Table) { t.ReplacePods(nil); t.SetLocalAllocation(testIP(1), PodRef{Pod: p.Key()}) },
	} {
		table := NewTable()
		prepare(table)
		if owner, wrong := table.CheckAssignment(Assignment{Address: testIP(1), UIDHash: hashUID(p.UID)}); wrong {
			t.Errorf("%s: got the correction %v, want none", name, owner)
		}
	}
}

// TestOneQueryGivesEveryIPItsRealOwner reuses a node's IPs at random. Another node receives arbitrary old lists and
// announcements, in any order and any number of times.
func TestOneQueryGivesEveryIPItsRealOwner(t *testing.T) {
	const steps, ips = 12, 3
	for seed := range testscale.Seeds(t, 1000) {
		r := rand.New(rand.NewPCG(seed, 2))
		home, stale, seen := NewTable(), NewTable(), map[netip.Addr]*Identity{}
		stale.PutNamespace(Namespace{Name: "a"})
		events := []func(){func() { stale.ExpireAnnouncements(announcementExpiry, time.Time{}) }}
		var pods []Pod
		for sequence := range uint64(steps) {
			ip, name := r.IntN(ips), fmt.Sprint("pod", r.IntN(5))
			pods = slices.DeleteFunc(pods, func(p Pod) bool { return p.Addresses[0] == testIP(ip) })
			home.DeleteLocalAllocation(testIP(ip))
			h := newAnnouncement("n1", "", sequence, ip)
			if !slices.ContainsFunc(pods, func(p Pod) bool { return p.Name == name }) {
				h = newAnnouncement("n1", name, sequence, ip)
				pods = append(pods, podOnNodeN1(name, 1, ip))
				home.SetLocalAllocation(testIP(ip), h.PodRef)
			}
			list := slices.Clone(pods)
			events = append(events, func() { stale.PutAnnouncement(h) }, func() { stale.ReplacePods(list) })
		}
		home.ReplacePods(pods)
		for range 2 * steps {
			events[r.IntN(len(events))]()
			expectChangesMatchTable(t, stale, seen)
		}
		for _, a := range stale.AssignmentsOn([]string{"n1"})["n1"] {
			if owner, wrong := home.CheckAssignment(a); wrong {
				stale.PutAnnouncement(Announcement{PodRef: owner, Node: "n1", Addresses: []netip.Addr{a.Address}, Sequence: steps, Expires: announcementExpiry})
			}
		}
		stale.ExpireAnnouncements(announcementExpiry, time.Time{})
		expectChangesMatchTable(t, stale, seen)
		for i := range ips {
			want := home.localAllocations[testIP(i)]
			got, found := stale.PodWithIP(testIP(i))
			mustMatch := found || slices.Contains(stale.StatusIPs(want), testIP(i))
			if mustMatch && got.UID != want.UID {
				t.Fatalf("seed %d: %s has the owner %q, want %q", seed, testIP(i), got.UID, want.UID)
			}
		}
		stale.ExpireAnnouncements(announcementExpiry, announcementExpiry)
		expectNoLeaks(t, stale)
	}
}

// BenchmarkAssignmentsOn measures one round of queries in a cluster of 1,000 nodes and 30,000 pods.
func BenchmarkAssignmentsOn(b *testing.B) {
	table := NewTable()
	for i := range 30000 {
		p := podOnNodeN1(fmt.Sprint(i), 1, i)
		p.Node = fmt.Sprint(i % 1000)
		table.PutPod(p)
	}
	for b.Loop() {
		table.AssignmentsOn([]string{"1", "2", "3", "4", "5", "6", "7", "8"})
	}
}
