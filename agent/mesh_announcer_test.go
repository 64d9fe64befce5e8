package agent

import (
	"net/netip"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/identity/announce"
	"github.com/kithnet/kith/overlay"
)

// TestAnnouncerPeersUseAllowedIPs checks that each announcer peer gets the WireGuard peer's AllowedIPs as its CIDRs.
func TestAnnouncerPeersUseAllowedIPs(t *testing.T) {
	v4, v6 := netip.MustParsePrefix("10.3.0.0/24"), netip.MustParsePrefix("fd00:3::/64")
	var mesh overlay.Mesh
	mesh.Lanes[0].Peers = []overlay.Peer{{Name: "n3", AllowedIPs: []netip.Prefix{v4, v6}}, {Name: "n4"}}
	want := []announce.Node{
		{Name: "n3", MeshIPs: []netip.Addr{netip.MustParseAddr("10.3.0.1"), netip.MustParseAddr("fd00:3::1")}, PodCIDRs: []netip.Prefix{v4, v6}},
		{Name: "n4"},
	}
	equal := cmp.Options{
		cmp.Comparer(func(a, b netip.Addr) bool { return a == b }), cmp.Comparer(func(a, b netip.Prefix) bool { return a == b }),
	}
	if d := cmp.Diff(want, announcerPeers(mesh), equal); d != "" {
		t.Errorf("(-want +got)\n%s", d)
	}
}

func TestPodIPsAreVerifiedOnlyAfterWatchesHaveSynced(t *testing.T) {
	a := newTestAgent()
	a.startEnforcer(t, &fakeTable{})
	a.mesh.enforcer = a.policy.enforcer
	a.mesh.readAssignments(t.Context(), func(identity.Assignments) { t.Error("got the assignments before the sync") })
	a.policy.enforcer.MarkSynced()
	a.withCompiler(putIsolatedPod)
	read := false
	a.mesh.readAssignments(t.Context(), func(identity.Assignments) { read = true })
	if !read {
		t.Error("got no assignments after the sync")
	}
}
