package engine

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

// TestMemberListMergesNodesAndGossipMembers checks that each Node and gossip member appears once, with its gossip
// address or else its Node address.
func TestMemberListMergesNodesAndGossipMembers(t *testing.T) {
	at := kithtest.Addrs("192.0.2.1", "192.0.2.2", "192.0.2.3", "192.0.2.9")
	got := DescribeMembers([]overlay.Node{{Name: "n2", InternalIPs: at[1:2]}, {Name: "n1", InternalIPs: at[:1]}, {Name: "n4"}}, []overlay.Member{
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
	got := DescribePeers(mesh, []overlay.PeerStatus{{Key: keys[0], ReceivedBytes: 1, SentBytes: 10}, {Lane: 1, Key: keys[1], ReceivedBytes: 2, SentBytes: 20}},
		map[string]PeerLanes{"n2": {Lane: 1}})
	if len(got) != 1 || got[0].Node != "n2" || got[0].Lane != 1 || got[0].PublicKey != keys[1].String() || got[0].RxBytes != 3 || got[0].TxBytes != 30 ||
		!slices.Equal(got[0].Lanes, []agentapi.ByteCounts{{RxBytes: 1, TxBytes: 10}, {RxBytes: 2, TxBytes: 20}}) {
		t.Errorf("got peers %+v, want n2 on lane 1 with the bytes of both lanes", got)
	}
}
