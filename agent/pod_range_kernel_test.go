//go:build kernel

package agent

import (
	"net/netip"
	"testing"

	"github.com/vishvananda/netlink"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/nft"
)

// TestTrafficForAnUnknownNodeNeverLeavesUnencrypted gives the first node the table and routes of an agent that has not
// seen the second node. It then removes the pod range, to show that the test can detect a leak.
func TestTrafficForAnUnknownNodeNeverLeavesUnencrypted(t *testing.T) {
	l := newTunnelLab(t, wireGuardMode(t))
	n := l.nodes[0]
	alone := compilerNetwork(n.apiNode.Name, []overlay.Node{n.apiNode}, nil)
	alone.PodRanges = l.nodes[1].apiNode.PodCIDRs
	mustDo(t, "load the guard", n.loadRuleset(t.Context(), l.rulesetWithoutPolicies(alone)))
	mustDo(t, "delete the routes", l.deleteMeshRoutes(n))
	mustDo(t, "add default routes", n.forEachPrefix(defaultRoutes(), func(to netip.Prefix) error { return netlink.RouteAdd(underlayRoute(to)) }))
	seen := l.countLeakedPackets()
	sent := l.startSending()
	l.waitUntil("packets are sent", func() bool { return sent.Load() > 200 })
	if got := seen.String(); got != zeroPacketCountsText {
		t.Fatalf("got %s with pod addresses on the underlay, want none", got)
	}
	drops := map[compile.DropCause]uint64{}
	mustDo(t, "read the counters", n.do(func() error {
		counted, err := nft.NewCounterReader().Read()
		for _, c := range counted {
			drops[compile.DropCauseOf(c.Chain, c.Sets)] += c.Packets
		}
		return err
	}))
	if drops[compile.NodeUnknown] == 0 || drops[compile.CleartextOut]+drops[compile.NodeDeleted] > 0 {
		t.Errorf("got the drops %v, want only %s", drops, compile.NodeUnknown)
	}
	alone.PodRanges = nil
	mustDo(t, "remove the guard", n.loadRuleset(t.Context(), l.rulesetWithoutPolicies(alone)))
	l.waitUntil("pod packets appear on the underlay without the guard", func() bool { return seen[0].Load() > 0 && seen[1].Load() > 0 })
}
