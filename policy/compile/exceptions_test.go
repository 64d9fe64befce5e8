package compile

import (
	"net/netip"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// allExceptions returns Exceptions that enable node encryption, relays and a migration from another plugin.
func allExceptions() Exceptions {
	return Exceptions{
		NodeAddresses: mustAddrs("172.18.0.2", "fc00::2"), FirstPort: 10251, LastPort: 51819, Relay: netip.MustParsePrefix("248.0.0.0/6"),
		FirstPrivilegedPort: 512, LastPrivilegedPort: 1023,
		NodeTraffic: TunneledNodeTraffic{
			Addresses: mustAddrs("172.18.0.3", "fc00::3", "192.0.2.1"), SameSite: mustAddrs("172.18.0.3", "fc00::3"),
			ExemptPorts: []ProtocolPort{{6, 6443}, {17, 51820}}, SiteExemptPorts: []ProtocolPort{{6, 10250}},
			ExemptSources: []netip.Prefix{netip.MustParsePrefix("172.18.0.99/32")}, UnderlayMark: 0x4b000000, TunnelMark: 0x49000000, HasConntrackLabels: true,
			PodTargets: mustAddrs("172.18.0.3", "fc00::3", "172.18.0.4"), Resolvers: mustAddrs("172.18.0.4"), PodsMark: 0x47000000, LocalRepliesMark: 0x0f000000,
		},
		LaneMarks:          [2]uint32{0x90000000, 0xa0000000},
		PreviousInterfaces: []string{"flannel.1"}, PreviousNodes: []string{"two"},
	}
}

// TestExceptionsMatchGoldenAndAreRemovable checks the ruleset with all exceptions against a golden file, which the
// kernel tests also load, and checks that removing the exceptions leaves no chain or list behind.
func TestExceptionsMatchGoldenAndAreRemovable(t *testing.T) {
	in := coffeeCluster()
	plain := in.Network
	in.Network.Exceptions = allExceptions()
	c := CompilerOf(in)
	checkGoldenRuleset(t, "exceptions", c.Ruleset())
	c.SetNetwork(plain)
	if d := cmp.Diff(Compile(coffeeCluster()).String(), c.Ruleset().String()); d != "" {
		t.Errorf("after the exceptions were removed (-want +got):\n%s", d)
	}
}

// TestTurningOffEncryptNodesKeepsOnlyChainsForPods also pins the rules of a cluster with default settings.
func TestTurningOffEncryptNodesKeepsOnlyChainsForPods(t *testing.T) {
	in := coffeeCluster()
	in.Network.Ports.WireGuard = 51820
	in.Network.Exceptions = allExceptions()
	c := CompilerOf(in)
	x := &in.Network.Exceptions
	x.Relay, x.LaneMarks, x.PreviousInterfaces = netip.Prefix{}, [2]uint32{}, nil
	x.OnlyFromKnownNodes = true
	x.NodeTraffic.Addresses, x.NodeTraffic.SameSite, x.NodeTraffic.Resolvers = nil, nil, nil
	c.SetNetwork(in.Network)
	checkGoldenRuleset(t, "pods-to-nodes", c.Ruleset())
	if d := cmp.Diff(Compile(in).String(), c.Ruleset().String()); d != "" {
		t.Errorf("after encryptNodes was turned off (-want +got):\n%s", d)
	}
}

// TestTunneledIPChangeUpdatesOnlySetElements checks that changing the node IPs that are routed through the tunnel adds
// and deletes no rule or set. Otherwise a packet in flight could reach a rule whose set was just created or deleted,
// and is empty for that packet.
func TestTunneledIPChangeUpdatesOnlySetElements(t *testing.T) {
	in := coffeeCluster()
	in.Network.Exceptions = Exceptions{
		NodeAddresses: mustAddrs("172.18.0.2"), NodeTraffic: TunneledNodeTraffic{Addresses: mustAddrs("172.18.0.3", "172.18.0.4"), UnderlayMark: 0x4b000000, HasConntrackLabels: true},
	}
	c := CompilerOf(in)
	c.Commit()
	in.Network.Exceptions.NodeTraffic.Addresses = mustAddrs("172.18.0.3", "172.18.0.5")
	c.SetNetwork(in.Network)
	got := c.Commit()
	if len(got.AddElements) != 1 || len(got.DeleteElements) != 1 || len(got.SetRules)+len(got.AddSets)+len(got.DeleteSets) > 0 {
		t.Errorf("got the transaction\n%s\nwant one element added and one deleted", got)
	}
}
