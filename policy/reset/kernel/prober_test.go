package kernel

import (
	"net/netip"
	"testing"

	"github.com/kithnet/kith/internal/linux/tcpprobe"
	"github.com/kithnet/kith/policy/reset"
)

func TestFilterIsRebuiltOnlyOnceMostEndsAreGone(t *testing.T) {
	socket := func(port uint16) reset.Socket {
		return reset.Socket{Local: netip.AddrPortFrom(netip.MustParseAddr("192.0.2.1"), port), Remote: netip.MustParseAddrPort("10.244.1.5:80")}
	}
	var filter tcpprobe.Filter
	all := map[reset.Socket]bool{}
	for port := range uint16(100) {
		all[socket(port)] = true
		updateFilter(&filter, all, []reset.Socket{socket(port)})
	}
	for port := range uint16(51) {
		if got := filter.Len(); got != 100 {
			t.Fatalf("got a filter of %d ends while %d are left, want 100", got, len(all))
		}
		delete(all, socket(port))
		updateFilter(&filter, all, nil)
	}
	if got := filter.Len(); got != len(all) {
		t.Errorf("got a filter of %d ends, want the %d that are left", got, len(all))
	}
}
