package enforce

import (
	"log/slog"
	"net/netip"
	"testing"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/compile"
)

// TestPodIPAnnouncementFloodIsBoundedPerNode checks that a node that floods pod IP announcements uses only one
// slot of the enforcer's queue, and displaces no announcements of other nodes.
func TestPodIPAnnouncementFloodIsBoundedPerNode(t *testing.T) {
	e := New(slog.New(slog.DiscardHandler), &memoryTable{}, Options{})
	h := newAnnouncementQueue(e)
	for i := range 3 * maxUpdatesPerWrite {
		h.add(identity.Announcement{Node: "n2", Sequence: uint64(i)})
	}
	pod := identity.Pod{Namespace: "shop", Name: "far", UID: "u9", Node: "n1"}
	far := netip.MustParseAddr("10.3.0.9")
	h.add(identity.Announcement{Node: "n1", PodRef: identity.PodRef{Pod: pod.Key(), UID: "u9"}, Addresses: []netip.Addr{far}, Expires: time.Now().Add(time.Hour)})
	if len(e.updates) != 1 || len(h.pending["n2"]) != maxAnnouncementsPerNode || len(h.pending["n1"]) != 1 {
		t.Errorf("got %d updates, %d hints of the flooding node and %d of the other; want 1, maxHintsPerNode and 1", len(e.updates), len(h.pending["n2"]), len(h.pending["n1"]))
	}
	putBaseInput(e.compiler)
	e.compiler.PutPod(pod)
	u := <-e.updates
	u.change(e.compiler)
	own := compile.Attachment{Pod: identity.PodKey{Namespace: "shop", Name: "other"}, Addresses: []netip.Addr{far}}
	if !e.compiler.HasIPConflict(own) {
		t.Error("the hint is not in the compiler")
	}
	later := time.Now().Add(2 * time.Hour)
	h.dropExpired(later, time.Now())
	h.dropExpired(later, later)
	h.dropExpired(later, later)
	if len(e.updates) != 2 {
		t.Fatalf("%d updates to forget, want 2", len(e.updates))
	}
	for range 2 {
		if !e.compiler.HasIPConflict(own) {
			t.Error("the hint expired while the pod watch was behind")
		}
		u := <-e.updates
		u.change(e.compiler)
	}
	if e.compiler.HasIPConflict(own) {
		t.Error("the expired hint is still in the compiler")
	}
}
