//go:build kernel

package wireguard_test

import (
	"bytes"
	"context"
	"net/netip"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/path"
	"github.com/kithnet/kith/overlay/probe"
)

// startLaneProber starts a prober that checks both lanes to the mesh IP of the peer's pod CIDR with the given index.
func (n *testNode) startLaneProber(t *testing.T, peer *testNode, cidr int) *probe.Prober {
	config := path.DefaultConfig()
	config.Interval, config.Timeout = 500*time.Millisecond, 300*time.Millisecond
	p := probe.New(7947, config)
	n.do(func() {
		err := p.EnableLanes(n.devices)
		if err == nil {
			err = p.SetTargets([]netip.Addr{overlay.MeshAddress(n.object.PodCIDRs[cidr])}, []path.Destination{{
				Address: overlay.MeshAddress(peer.object.PodCIDRs[cidr]),
				Target:  path.Target{Name: peer.object.Name, Sessions: [claim.Lanes]path.LaneSession{path.LaneUp, path.LaneUp}},
			}})
		}
		if err != nil {
			t.Error(err)
		}
	})
	done := make(chan error, 1)
	go func() { done <- p.Run(t.Context()) }()
	t.Cleanup(func() { <-done })
	return p
}

// TestLaneCheckFindsStalledLane removes a peer's allowed IPs on the lane in use, which stops data but not handshakes.
// Probes and messages must pass on the other lane, to which no route leads.
func TestLaneCheckFindsStalledLane(t *testing.T) {
	for cidr, family := range []string{"IPv4", "IPv6"} {
		t.Run(family, func(t *testing.T) {
			l := newTestNetwork(t, 1500)
			a, b := l.addNode(overlay.IPv4), l.addNode(overlay.IPv4)
			l.reconcile()
			fromA, fromB := a.startLaneProber(t, b, cidr), b.startLaneProber(t, a, cidr)
			awaitStalled := func(what string, want [claim.Lanes]bool) {
				for _, p := range []*probe.Prober{fromA, fromB} {
					kithtest.Eventually(t, what, func() bool {
						got := p.Paths()[0].Lanes
						return [claim.Lanes]bool{got[0].Stalled(), got[1].Stalled()} == want && !got[0].LastDelivered.IsZero() && !got[1].LastDelivered.IsZero()
					})
				}
			}
			awaitStalled("both lanes work", [claim.Lanes]bool{})
			b.do(func() {
				if err := b.dev.Apply(context.Background(), overlay.Plan{Steps: []overlay.Step{overlay.RemoveAllowedIPs{CIDRs: a.object.PodCIDRs}}}); err != nil {
					t.Error(err)
				}
			})
			awaitStalled("lane 0 is stalled", [claim.Lanes]bool{true, false})
			message := bytes.Repeat([]byte("seven b"), 263)
			fromA.SendOnLane(b.object.Name, 1, message)
			select {
			case got := <-fromB.Received():
				if !bytes.Equal(got, message) {
					t.Errorf("got message %q, want %q", got, message)
				}
			case <-time.After(testTimeout):
				t.Error("got no message on lane 1")
			}
			l.reconcile()
			awaitStalled("lane 0 has recovered", [claim.Lanes]bool{})
		})
	}
}
