//go:build kernel

package wireguard_test

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

// phantomNodes returns nodes that have a Node object and advertised keys, but do not exist on the network.
func phantomNodes(b *testing.B, count int) []*testNode {
	b.Helper()
	var out []*testNode
	for i := range count {
		var key claim.Key
		key[0], key[1], key[2] = byte(i), byte(i>>8), 1
		name := fmt.Sprintf("stranger%d", i)
		out = append(out, &testNode{claim: claim.Claim{Node: name, Keys: [claim.Lanes]claim.Key{key, {31: 1, 0: key[0], 1: key[1]}}}, object: overlay.Node{
			Name:        name,
			PodCIDRs:    []netip.Prefix{netip.MustParsePrefix(fmt.Sprintf("10.%d.%d.0/24", i>>8, i&255))},
			InternalIPs: []netip.Addr{netip.MustParseAddr(fmt.Sprintf("172.30.%d.%d", i>>8, i&255))},
		}})
	}
	return out
}

// routePhantomNodes routes the phantom nodes' IPs through a gateway with a fake neighbor entry, so that handshakes are
// sent but never answered.
func (n *testNode) routePhantomNodes() {
	nobody := net.IPv4(172, 31, 0, 200)
	n.do(func() {
		link, err := netlink.LinkByName("eth0")
		if err == nil {
			err = netlink.NeighAdd(&netlink.Neigh{
				LinkIndex: link.Attrs().Index, State: netlink.NUD_PERMANENT, IP: nobody,
				HardwareAddr: net.HardwareAddr{2, 0, 0, 0, 0, 200},
			})
		}
		if err == nil {
			err = netlink.RouteAdd(&netlink.Route{Dst: &net.IPNet{IP: net.IPv4(172, 30, 0, 0), Mask: net.CIDRMask(16, 32)}, Gw: nobody})
		}
		if err != nil {
			n.network.tb.Errorf("add route to the phantom nodes: %v", err)
		}
	})
}

// apply applies a plan, and fails the test on error.
func (n *testNode) apply(plan overlay.Plan) {
	n.network.tb.Helper()
	var err error
	n.do(func() { err = n.dev.Apply(context.Background(), plan) })
	if err != nil {
		n.network.tb.Fatalf("apply: %v", err)
	}
}

// BenchmarkConfigure measures adding 1,000 peers and their routes to empty devices.
func BenchmarkConfigure(b *testing.B) {
	for b.Loop() {
		b.StopTimer()
		l := newTestNetwork(b, 1500)
		n := l.addNode(overlay.IPv4)
		n.routePhantomNodes()
		n.reconcile()
		l.nodes = append(l.nodes, phantomNodes(b, 1000)...)
		b.StartTimer()
		n.apply(n.plan())
		b.StopTimer()
		if left := n.plan(); !left.Empty() {
			b.Fatalf("steps remain after Apply:\n%s", left)
		}
		b.StartTimer()
	}
}

// BenchmarkAddPeer measures adding or removing one peer among many, including reading the kernel state and computing
// the plan.
func BenchmarkAddPeer(b *testing.B) {
	for _, n := range []int{10, 100, 1000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) { benchmarkAddPeer(b, n) })
	}
}

func benchmarkAddPeer(b *testing.B, peers int) {
	l := newTestNetwork(b, 1500)
	n := l.addNode(overlay.IPv4)
	n.routePhantomNodes()
	n.awaitDevices()
	all := append(l.nodes, phantomNodes(b, peers+1)...)
	l.nodes = all[:len(all)-1]
	n.reconcile()
	var apply time.Duration
	for i := 0; b.Loop(); i++ {
		l.nodes = all[:len(all)-i%2]
		plan := n.plan()
		start := time.Now()
		n.apply(plan)
		apply += time.Since(start)
	}
	b.ReportMetric(float64(apply.Microseconds())/float64(b.N), "apply-µs/op")
}

// BenchmarkThroughput measures one TCP stream through the tunnel, without network policies.
func BenchmarkThroughput(b *testing.B) {
	const size = 256 << 20
	l := newTestNetwork(b, 1500)
	from, to := l.addNode(overlay.IPv4), l.addNode(overlay.IPv4)
	l.reconcile()
	transferTCP(b, from, to, podAddr(to.object.PodCIDRs[0]), 1<<20)
	b.SetBytes(size)
	for b.Loop() {
		transferTCP(b, from, to, podAddr(to.object.PodCIDRs[0]), size)
	}
}
