package engine

import (
	"errors"
	"net/netip"
	"testing"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
)

// TestUnderlayIPDetectionIgnoresBogusPeerIPs checks that a node whose IP has changed finds its new underlay IP even if
// a peer advertises loopback, pod or unroutable addresses.
func TestUnderlayIPDetectionIgnoresBogusPeerIPs(t *testing.T) {
	self := testNodes[0]
	source := func(to netip.Addr) (netip.Addr, error) {
		switch {
		case to.IsLoopback():
			return to, nil
		// routed through the mesh, with this node's mesh IP as the source
		case self.PodCIDRs[0].Overlaps(netip.PrefixFrom(to, 16)):
			return overlay.MeshAddress(self.PodCIDRs[0]), nil
		case to == netip.MustParseAddr("203.0.113.1"):
			return netip.Addr{}, errors.New("no route")
		}
		return netip.MustParseAddr("192.0.2.77"), nil
	}
	malicious := overlay.Node{Name: "n0", InternalIPs: kithtest.Addrs("127.0.0.9", "10.244.2.5", "203.0.113.1", "fd00:2::1")}
	for name, want := range map[string]string{"among others": "192.0.2.77", "alone": ""} {
		nodes := []overlay.Node{malicious, self}
		if want != "" {
			nodes = append(nodes, testNodes[1])
		}
		got, ok := sourceTowardPeers(nodes, self, overlay.IPv4, source)
		if ok != (want != "") || (ok && got.String() != want) {
			t.Errorf("malicious node %s: got %s, %t, want %q", name, got, ok, want)
		}
	}
}

func TestNodeThatLostAnIPFamilyIsDetected(t *testing.T) {
	listed := kithtest.Addrs("192.0.2.1", "2001:db8::1")
	for _, tt := range []struct {
		address, device string
		lost            bool
	}{
		{"2001:db8::1", "eth0", false}, {"2001:db8::2", "eth1", false}, {"fe80::1", "eth0", true}, {"::1", "lo", true}, {"fd00:1::1", "kith0", true},
	} {
		local := []overlay.InterfaceAddr{{Addr: listed[0], Interface: "eth0"}, {Addr: netip.MustParseAddr(tt.address), Interface: tt.device}}
		if ip, lost := withoutLocalFamily(listed, local, "kith"); lost != tt.lost || lost && ip != listed[1] {
			t.Errorf("%s on %s: got %s and %t, want %t", tt.address, tt.device, ip, lost, tt.lost)
		}
	}
}
