package sim_test

import (
	"net/netip"
	"testing"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/sim"
)

// TestLocalSimulatorRoutesPodsConnectionsToNodesIntoTheTunnel keeps the guard of these connections from looking like a
// denial to kith why and to the agent's self-check.
func TestLocalSimulatorRoutesPodsConnectionsToNodesIntoTheTunnel(t *testing.T) {
	in := twoNodes()
	in.Policies = nil
	encryptNodes(&in.Network)
	in.Network.Exceptions.NodeTraffic.Addresses, in.Network.Exceptions.NodeTraffic.SameSite = nil, nil
	paths := sim.ForNode(in.Network, in.Attachments, compiletest.MemoryTable(compiletest.CompilerOf(in).Ruleset()))
	for _, ends := range [][2]string{{"10.244.1.5", "192.0.2.2"}, {"fd00:1::5", "2001:db8::2"}, {"192.0.2.1", "192.0.2.2"}, {"10.244.2.5", "192.0.2.1"}} {
		f := policy.Flow{Source: netip.MustParseAddr(ends[0]), Destination: netip.MustParseAddr(ends[1]), Protocol: identity.TCP, Port: 80}
		if passes, by, err := paths.IsDelivered(f); !passes || err != nil {
			t.Errorf("%s to %s: got a drop by %q and the error %v, want neither", ends[0], ends[1], by, err)
		}
	}
}
