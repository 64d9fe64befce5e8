package engine

import (
	"slices"
	"testing"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
)

// TestUnderlayDestinationsAreReservedIPsAndPeers checks that the result has the reserved single IPs and the other
// nodes' IPs, but no reserved ranges and not the local node.
func TestUnderlayDestinationsAreReservedIPsAndPeers(t *testing.T) {
	b := overlay.PodCIDRBounds{Self: "n1", ReservedRanges: []overlay.ReservedRange{
		overlay.Reserve(kithtest.Addrs("192.0.2.254")[0], "this node's gateway"), {Range: kithtest.Prefixes("198.51.100.0/24")[0]},
	}}
	nodes := []overlay.Node{{Name: "n1", InternalIPs: kithtest.Addrs("192.0.2.1")}, {Name: "n2", InternalIPs: kithtest.Addrs("192.0.2.2", "2001:db8::2")}}
	if got, want := underlayDestinations(b, nodes), kithtest.Addrs("192.0.2.254", "192.0.2.2", "2001:db8::2"); !slices.Equal(got, want) {
		t.Errorf("reached: %v, want %v", got, want)
	}
}
