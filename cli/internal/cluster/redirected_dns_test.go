package cluster

import (
	"net/netip"
	"testing"

	"github.com/kithnet/kith/policy/flow"
)

func TestStoredRedirectedDNSGetsTheDialedDestination(t *testing.T) {
	dialed := netip.MustParseAddrPort("172.18.0.1:53")
	got := withImpliedRecords([]flow.Record{{Destination: flow.Endpoint{Address: netip.MustParseAddr("127.0.0.11"), Port: 41234}, Service: dialed}})
	if to := got[0].Destination; netip.AddrPortFrom(to.Address, to.Port) != dialed {
		t.Errorf("got the destination %s port %d, want %s", to.Address, to.Port, dialed)
	}
}
