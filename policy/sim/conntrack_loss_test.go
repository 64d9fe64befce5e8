package sim

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/ruleset"
)

// TestOnlyConnectionsLostByConntrackAreReset checks that a TCP RST is sent only for a mid-stream segment in the
// conntrack state new, which means that its entry was lost. An invalid segment is only dropped, because it may belong
// to an open connection. If the kernel cannot reject, all these segments are dropped.
func TestOnlyConnectionsLostByConntrackAreReset(t *testing.T) {
	addr := netip.MustParseAddr
	for _, tt := range []struct {
		name     string
		state    ruleset.CTState
		flags    uint8
		noReject bool // the kernel does not support reject rules
		want     string
	}{
		{"ACK of a lost connection", ruleset.StateNew, 16, false, "reject"},
		{"invalid ACK", ruleset.StateInvalid, 16, false, "drop"},
		{"untracked ACK", ruleset.StateUntracked, 16, false, "drop"},
		{"ACK of a lost connection without reject support", ruleset.StateNew, 16, true, "drop"},
		{"initial SYN", ruleset.StateNew, 2, false, "drop"},
	} {
		in := isolatedPodInput()
		in.Network.CanReset = !tt.noReject
		p := Packet{In: "kith0", Out: isolatedPodVeth, Source: addr("10.244.2.5"), Destination: addr("10.244.1.5"), Protocol: 6, TCPFlags: tt.flags, Ports: &Ports{40000, 80}}
		p.Conn = Conn{State: tt.state, ClientIP: p.Source, ServerIP: p.Destination}
		got, err := EvaluateHook(compiletest.MemoryTable(compiletest.Compile(in)), "forward", p)
		if err != nil || !got.Dropped || strings.Contains(got.DroppedBy, "reject") != (tt.want == "reject") {
			t.Errorf("%s: dropped %t by %q, %v, want %s", tt.name, got.Dropped, got.DroppedBy, err, tt.want)
		}
	}
}
