package gossip

import (
	"net/netip"
	"testing"
)

func TestOnlyChangedSeedsStartARejoinRound(t *testing.T) {
	r := newMemberTable("self", nil, nil)
	for i, step := range []struct {
		seed      string
		wantRound int
	}{{"192.0.2.1:7950", 1}, {"192.0.2.1:7950", 0}, {"192.0.2.2:7950", 1}} {
		r.setSeeds(map[string][]netip.AddrPort{"other": {netip.MustParseAddrPort(step.seed)}})
		if got := len(r.seedsChanged); got != step.wantRound {
			t.Fatalf("step %d: got %d rounds, want %d", i, got, step.wantRound)
		} else if got > 0 {
			<-r.seedsChanged
		}
	}
}
