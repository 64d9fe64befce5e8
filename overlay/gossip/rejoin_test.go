package gossip

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
)

// singleSeed returns a seed map with one address for one member.
func singleSeed(name string, addr netip.AddrPort) map[string][]netip.AddrPort {
	return map[string][]netip.AddrPort{name: {addr}}
}

// TestRejoinTriesOneAddressPerLostNode checks that a node with many seed addresses gets no more attempts than others,
// and that a live node gets none.
func TestRejoinTriesOneAddressPerLostNode(t *testing.T) {
	at := func(host int) netip.AddrPort {
		return netip.AddrPortFrom(netip.MustParseAddr(fmt.Sprintf("192.0.2.%d", host)), testPort)
	}
	r := &roster{
		entries: map[string]memberEntry{"alive": {at(1), true}, "dead": {at(2), false}},
		seeds:   map[string][]netip.AddrPort{"liar": {at(1)}, "lost": {at(3)}, "alive": nil},
	}
	for host := 10; host < 250; host++ {
		r.seeds["liar"] = append(r.seeds["liar"], at(host))
		r.seeds["alive"] = append(r.seeds["alive"], at(host))
	}
	for range 100 {
		got := sampleAddresses(r.lostAddresses())
		if len(got) != 3 || !slices.Contains(got, at(2)) || !slices.Contains(got, at(3)) || slices.Contains(got, at(1)) {
			t.Fatalf("tries %v, want %s, %s and one of the liar's", got, at(2), at(3))
		}
	}
}
