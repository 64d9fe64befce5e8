package engine

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/path"
)

// TestMemberListMergesNodesAndGossipMembers checks that each Node and gossip member appears once, with its gossip
// address or else its Node address.
func TestMemberListMergesNodesAndGossipMembers(t *testing.T) {
	at := kithtest.Addrs("192.0.2.1", "192.0.2.2", "192.0.2.3", "192.0.2.9")
	got := Members([]overlay.Node{{Name: "n2", InternalIPs: at[1:2]}, {Name: "n1", InternalIPs: at[:1]}, {Name: "n4"}}, []overlay.Member{
		{Name: "n1", Alive: true, Address: netip.AddrPortFrom(at[3], 7946)}, {Name: "n2"}, {Name: "n3", Alive: true, Address: netip.AddrPortFrom(at[2], 7946)},
	})
	want := []agentapi.Member{
		{Node: "n1", State: agentapi.Alive, Address: at[3]}, {Node: "n2", State: agentapi.Dead, Address: at[1]},
		{Node: "n3", State: agentapi.Alive, Address: at[2]}, {Node: "n4", State: agentapi.Unknown},
	}
	if diff := cmp.Diff(want, got, cmpopts.EquateComparable(netip.Addr{})); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

// TestPeerStatusHasSendingDeviceAndTotalBytes checks that a peer is shown with its key on the WireGuard device (lane)
// that this node sends on, and with the byte counts of both devices.
func TestPeerStatusHasSendingDeviceAndTotalBytes(t *testing.T) {
	keys := [claim.Lanes]claim.Key{{1}, {2}}
	var mesh overlay.Mesh
	for lane, key := range keys {
		mesh.Lanes[lane].Peers = []overlay.Peer{{Name: "n2", Key: key}}
	}
	got := Peers(mesh, []overlay.PeerStatus{{Key: keys[0], ReceivedBytes: 1, SentBytes: 10}, {Lane: 1, Key: keys[1], ReceivedBytes: 2, SentBytes: 20}},
		map[string]PeerLanes{"n2": {Lane: 1}})
	if len(got) != 1 || got[0].Node != "n2" || got[0].Lane != 1 || got[0].PublicKey != keys[1].String() || got[0].RxBytes != 3 || got[0].TxBytes != 30 ||
		!slices.Equal(got[0].Lanes, []agentapi.Traffic{{RxBytes: 1, TxBytes: 10}, {RxBytes: 2, TxBytes: 20}}) {
		t.Errorf("got peers %+v, want n2 on lane 1 with the bytes of both lanes", got)
	}
}

// TestLiveNodesAreReportedAfterBeingUnresponsiveForAMinute checks that Silent lists only the nodes that are alive in
// gossip and have been unresponsive for a minute, and that it truncates a long list.
func TestLiveNodesAreReportedAfterBeingUnresponsiveForAMinute(t *testing.T) {
	now := time.Unix(1000, 0)
	members := []overlay.Member{{Name: "dead"}}
	paths := []path.Path{{Node: "dead", Silent: now.Add(-time.Hour)}, {Node: "unknown", Silent: now.Add(-time.Hour)}}
	add := func(name string, silent time.Time) {
		members = append(members, overlay.Member{Name: name, Alive: true})
		paths = append(paths, path.Path{Node: name, Silent: silent})
	}
	add("well", time.Time{})
	add("since now", now.Add(-unresponsiveReportDelay+1))
	if got := Silent(paths, members, now); got != "" {
		t.Errorf("got %q, want no report yet", got)
	}
	for _, name := range []string{"g", "f", "e", "d", "c", "b", "a"} {
		add(name, now.Add(-unresponsiveReportDelay))
	}
	if got := Silent(paths, members, now); !strings.Contains(got, "on a, b, c, d, e and 2 more do not") {
		t.Error(got)
	}
}
