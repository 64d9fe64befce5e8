//go:build kernel

package datapathtest

import (
	"net/netip"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/ruleset"
)

// readDropsByCause reads the nftables drop counters, and returns the nonzero counts for the given causes since the
// previous read.
func readDropsByCause(t *testing.T, counters *nft.CounterReader, causes ...compile.DropCause) map[compile.DropCause]uint64 {
	t.Helper()
	counted, err := counters.Read()
	must(t, "read counters", err)
	all := map[compile.DropCause]uint64{}
	for _, c := range counted {
		if c.Packets == 0 {
			t.Errorf("got a zero count for chain %s, want it omitted", c.Chain)
		}
		all[compile.DropCauseOf(c.Chain, c.Sets)] += c.Packets
	}
	out := map[compile.DropCause]uint64{}
	for _, cause := range causes {
		if all[cause] > 0 {
			out[cause] = all[cause]
		}
	}
	return out
}

// TestEachDroppedPacketIsCountedOnce checks that each dropped packet is counted once, with its cause, even after the
// rules were rewritten.
func TestEachDroppedPacketIsCountedOnce(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		s := newPathMTULab(t, family)
		confirmed := ruleset.ConfirmedMTU{Address: s.targetIP, Size: 1500}
		counters := nft.NewCounterReader(nft.Option{NamespaceFD: int(s.router.ns)})
		readDropsByCause(t, counters)
		controlMTU := 1450
		for round := range 3 {
			s.setConfirmedMTUs(ruleset.ConfirmedMTU{Address: s.controlIP, Size: 1280})
			s.setConfirmedMTUs(confirmed, ruleset.ConfirmedMTU{Address: s.controlIP, Size: 1280})
			for range 1 + round {
				controlMTU--
				s.acceptsTooBig(s.outside, s.udpPacketToQuote(s.targetIP, 51820), 1300, controlMTU)
			}
			want := map[compile.DropCause]uint64{compile.ICMPError: uint64(1 + round)}
			if diff := cmp.Diff(want, readDropsByCause(t, counters, compile.ICMPError)); diff != "" {
				t.Errorf("round %d (-want +got):\n%s", round, diff)
			}
			if again := readDropsByCause(t, counters, compile.ICMPError); len(again) > 0 {
				t.Errorf("round %d: counted again: %v", round, again)
			}
		}
		if none, err := nft.NewCounterReader(nft.Option{NamespaceFD: int(kithtest.NewNamespace(t))}).Read(); len(none) > 0 || err != nil {
			t.Errorf("without a table: %v, %v", none, err)
		}
	})
}

// TestSpoofedAndLinkLocalDropsAreCountedSeparately checks that a pod's spoofed packets are counted separately from the
// harmless link-local packets that IPv6 sends on every link, although one chain drops both.
func TestSpoofedAndLinkLocalDropsAreCountedSeparately(t *testing.T) {
	s := newPathMTULab(t, 1)
	counters := nft.NewCounterReader(nft.Option{NamespaceFD: int(s.router.ns)})
	readDropsByCause(t, counters)
	pod := s.pods[0]
	for source, count := range map[netip.Addr]int{s.pods[1].addresses[1]: 2, netip.MustParseAddr("fe80::77"): 5} {
		for range count {
			f := testFlow{Flow: policy.Flow{Source: source, Destination: s.outside.addresses[1], Protocol: identity.UDP, Port: 9}}
			s.inject(pod, s.frameToRouter(pod, udpPacket(f, 9, "")))
		}
	}
	got := map[compile.DropCause]uint64{}
	s.waitUntil("both are counted", func() bool {
		for cause, n := range readDropsByCause(t, counters, compile.Spoofed, compile.LinkLocal) {
			got[cause] += n
		}
		return got[compile.Spoofed] >= 2 && got[compile.LinkLocal] >= 5
	})
	if got[compile.Spoofed] != 2 {
		t.Errorf("got %v, want 2 spoofed packets", got)
	}
}
