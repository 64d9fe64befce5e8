//go:build kernel

package wireguard_test

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

// TestManyPeerChangesNeedOnlyOneApply checks that a single Apply call is enough even if the peer changes do not fit in
// one netlink message.
//
//kith:guest
func TestManyPeerChangesNeedOnlyOneApply(t *testing.T) {
	n := newTestNetwork(t, 1500).addNode(overlay.IPv4)
	n.reconcile()
	for _, c := range []struct {
		name      string
		port      uint16
		preshared byte
	}{{"new peers", 1000, 1}, {"new endpoints", 2000, 1}, {"new preshared keys", 2000, 2}} {
		want := n.desiredMesh()
		for i := range byte(40) {
			want.Lanes[0].Peers = append(want.Lanes[0].Peers, overlay.Peer{
				Name: fmt.Sprint("peer", i), Key: claim.Key{9, i}, Keepalive: 25 * time.Second, PresharedKey: overlay.PresharedKey{c.preshared},
				Endpoint:   netip.AddrPortFrom(underlayAddr(overlay.IPv4, 100+int(i)), c.port),
				AllowedIPs: []netip.Prefix{netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 245, i, 0}), 24)},
			})
		}
		n.do(func() {
			have, err := n.dev.Read(t.Context())
			if err == nil {
				err = n.dev.Apply(t.Context(), overlay.Diff(have, want))
			}
			if err == nil {
				have, err = n.dev.Read(t.Context())
			}
			if left := overlay.Diff(have, want); err != nil || !left.Empty() {
				t.Errorf("%s: %d steps are left (error: %v)", c.name, len(left.Steps), err)
			}
		})
	}
}
