package peercidrs

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"

	"github.com/kithnet/kith/internal/kithtest/testscale"
)

func TestMergeIsBoundedAndKeepsPrivatePeersWithinTheirRange(t *testing.T) {
	for seed := range testscale.Seeds(t, 30) {
		r := rand.New(rand.NewPCG(seed, 0))
		var summary []netip.Prefix
		var peers []netip.Addr
		for range 1 + r.IntN(200) {
			first := []byte{10, 100, 172, 192, byte(r.IntN(256))}[r.IntN(5)]
			second := []byte{15, 16, 31, 32, 63, 64, 127, 128, 168}[r.IntN(9)]
			ip := netip.AddrFrom4([4]byte{first, second, byte(r.IntN(3)), 1})
			if r.IntN(10) == 0 {
				ip = netip.AddrFrom16([16]byte{first, second})
			}
			peers, summary = append(peers, ip), Merge(append(summary, netip.PrefixFrom(ip, ip.BitLen())))
		}
		for _, ip := range peers {
			minBits := 0
			for _, private := range PrivateRanges() {
				if private.Contains(ip) {
					minBits = private.Bits()
				}
			}
			if len(summary) > MaxCIDRs || !slices.ContainsFunc(summary, func(p netip.Prefix) bool { return p.Contains(ip) && p.Bits() >= minBits }) {
				t.Fatalf("seed %d: got %v, want at most %d CIDRs, with %s in a /%d or a narrower one", seed, summary, MaxCIDRs, ip, minBits)
			}
			if again := Merge(append(slices.Clone(summary), netip.PrefixFrom(ip, ip.BitLen()))); !slices.Equal(again, summary) {
				t.Fatalf("seed %d: got %v after adding %s again, want %v", seed, again, ip, summary)
			}
		}
	}
}

// A public /8 makes kith policy suggest open the port to the internet.
func TestPrivateClientsDoNotWidenTwoPartners(t *testing.T) {
	partner := netip.MustParsePrefix("52.1.0.1/32")
	all := []netip.Prefix{partner, netip.MustParsePrefix("52.2.0.1/32")}
	for i := range byte(MaxCIDRs - 1) {
		all = append(all, netip.PrefixFrom(netip.AddrFrom4([4]byte{10, i, 0, 1}), 32))
	}
	if got := Merge(all); !slices.Contains(got, partner) {
		t.Errorf("got %v, want %v among them", got, partner)
	}
}
