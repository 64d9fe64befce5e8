package agent

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/ruleset"
	"github.com/kithnet/kith/policy/sim"
)

// kubeadmRanges has ranges for documentation, to which the machine that runs the tests has no specific route.
func kubeadmRanges() overlay.ClusterAddresses {
	return overlay.ClusterAddresses{PodRanges: kithtest.Prefixes("203.0.113.0/24", "2001:db8:244::/56")}
}

func newAgentInPodRange(t *testing.T) *agent {
	return newAgentWithNodes(t, newAPINode("n1", 1, "192.0.2.1", "203.0.113.0/26", "2001:db8:244::/64"),
		newAPINode("n2", 2, "192.0.2.2", "203.0.113.64/26", "2001:db8:244:1::/64"))
}

func TestPacketsForUnknownNodesAreDroppedOutsideTheTunnel(t *testing.T) {
	a := newAgentInPodRange(t)
	a.mesh.reservedRanges.SetCluster(kubeadmRanges())
	a.podRange.hasTriedAPIServers.Store(true)
	a.propagateNodes()
	var table ruleset.Ruleset
	a.withCompiler(func(c *compile.Compiler) { table = c.Ruleset() })
	first := sim.Conn{State: ruleset.StateNew, Direction: ruleset.Original}
	for _, tt := range []struct {
		name, from, to string
		conn           sim.Conn
		wantCause      string
	}{
		{"pod", "203.0.113.5", "203.0.113.200", first, "node-unknown"},
		{"pod with IPv6", "2001:db8:244::5", "2001:db8:244:9::5", first, "node-unknown"},
		{"node", "192.0.2.1", "203.0.113.200", first, "node-unknown"},
		{"node with IPv6", "2001:db8::1", "2001:db8:244:9::5", first, "node-unknown"},
		{"untracked packet", "192.0.2.1", "203.0.113.200", sim.Conn{State: ruleset.StateUntracked}, "node-unknown"},
		{"misrouted packet for a known node", "192.0.2.1", "203.0.113.70", first, "leaves-in-clear"},
		{"reply to a host in the range", "192.0.2.1", "203.0.113.200", sim.Conn{State: ruleset.StateEstablished, Direction: ruleset.Reply}, ""},
		{"next block after a filling range, without the lease", "203.0.113.5", "203.0.114.5", first, "node-unknown"},
		{"host outside the range", "203.0.113.5", "203.0.200.5", first, ""},
	} {
		p := sim.Packet{Out: "eth0", Source: netip.MustParseAddr(tt.from), Destination: netip.MustParseAddr(tt.to), Protocol: 17, Conn: tt.conn}
		p.MasqueradeIP = netip.MustParseAddr("192.0.2.1")
		if p.Source.Is6() {
			p.MasqueradeIP = netip.MustParseAddr("2001:db8::1")
		}
		got, err := sim.EvaluateHook(compiletest.MemoryTable(table), "postrouting", p)
		if err != nil || got.Dropped != (tt.wantCause != "") || !strings.Contains(got.DroppedBy, tt.wantCause) {
			t.Errorf("%s: got a drop by %q (%v), want the cause %q", tt.name, got.DroppedBy, err, tt.wantCause)
		}
	}
}

func TestSlowClockKeepsANodeNewOnlyAtFirst(t *testing.T) {
	node := newAPINode("n1", 1, "192.0.2.1", "203.0.113.0/26")
	node.CreationTimestamp.Time = time.Now().Add(3 * time.Second)
	a := newAgentWithNodes(t, node)
	a.podRange.hasNextBlocks.Store(true)
	if !a.isNewNode() {
		t.Fatal("got an old Node at first sight, want a young one")
	}
	a.podRange.localNode.Load().seen = time.Now().Add(-newNodeAge)
	if a.isNewNode() {
		t.Errorf("got a young Node after %s, want an old one", newNodeAge)
	}
}

func TestLoadBalancerRevokesNoSettledPodCIDR(t *testing.T) {
	a := newAgentInPodRange(t)
	nodes := a.mesh.validatedNodes.List()
	a.mesh.reservedRanges.AddLoadBalancers(kithtest.Addrs("203.0.113.70"), nodes)
	if peer, _ := a.mesh.validatedNodes.Get("n2"); len(peer.PodCIDRs) != 2 {
		t.Errorf("got the pod CIDRs %v, want both", peer.PodCIDRs)
	}
}
