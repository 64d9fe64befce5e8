package probe

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/kithnet/kith/overlay/path"
)

// BenchmarkRoundAfterResponse measures the work that each probe response causes in a cluster with 1,000 peers, which
// together send about 400 responses per second.
func BenchmarkRoundAfterResponse(b *testing.B) {
	var targets []path.Destination
	for i := range 1000 {
		targets = append(targets, path.Destination{
			Target: path.Target{Name: fmt.Sprint("n", i), MaxMTU: 1440}, Address: netip.AddrFrom4([4]byte{10, byte(i / 256), byte(i), 1}),
		})
	}
	p := New(testPort, path.DefaultConfig())
	if err := p.SetTargets(nil, targets); err != nil { // without local IPs, nothing is sent
		b.Fatal(err)
	}
	for b.Loop() {
		p.sendDueProbes()
	}
}
