package engine

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"testing"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay"
)

// countingWatch is a NodeWatch that counts calls to List.
type countingWatch struct {
	nodes     []overlay.Node
	synced    bool
	listCalls int
	changed   task.Signal
}

func (w *countingWatch) List() []overlay.Node           { w.listCalls++; return slices.Clone(w.nodes) }
func (w *countingWatch) HasSynced() bool                { return w.synced }
func (*countingWatch) WaitSynced(context.Context) error { return nil }
func (w *countingWatch) Changed() <-chan struct{}       { return w.changed.Subscribe() }
func (w *countingWatch) Touch()                         { w.changed.Notify() }

func nodesWithPodCIDRs(count int) (nodes []overlay.Node) {
	for i := range count {
		nodes = append(nodes, overlay.Node{
			Name: fmt.Sprint("n", i), RequestedPodCIDRs: kithtest.Prefixes(fmt.Sprintf("10.%d.%d.0/24", 128+i/256, i%256)),
			InternalIPs: []netip.Addr{netip.AddrFrom4([4]byte{10, 1, byte(i / 200), byte(1 + i%200)})},
		})
	}
	return nodes
}

func TestNodesAreRevalidatedOnlyWhenInputsChange(t *testing.T) {
	watch, claims := &countingWatch{nodes: nodesWithPodCIDRs(2)}, NewClaims(slog.New(slog.DiscardHandler), 7946)
	var bounds overlay.PodCIDRBounds
	known := NewNodes(watch, nodesWithPodCIDRs(1), func() overlay.PodCIDRBounds { return bounds }, claims)
	for _, step := range []struct {
		name    string
		change  func()
		granted int
	}{
		{"cache", func() {}, 1},
		{"first list", func() { watch.synced = true }, 2},
		{"new Node", func() { watch.nodes = nodesWithPodCIDRs(3); watch.Touch() }, 3},
		{"bounds", func() { bounds.ServiceCIDRs = kithtest.Prefixes("10.128.0.0/24") }, 2},
		{"claims", func() { watch.nodes = nodesWithPodCIDRs(4); claims.SetAcceptedKeys(nil) }, 3},
	} {
		step.change()
		granted := slices.DeleteFunc(known.List(), func(n overlay.Node) bool { return len(n.PodCIDRs) == 0 })
		if len(granted) != step.granted {
			t.Errorf("%s: %d nodes have a pod CIDR, want %d", step.name, len(granted), step.granted)
		}
		known.List() // absorb one more recomputation, which is due because new Nodes also change the claim store
		before := watch.listCalls
		if known.List(); watch.listCalls != before {
			t.Errorf("%s: the grants are computed again without a change", step.name)
		}
	}
}

func BenchmarkListUnchangedNodes(b *testing.B) {
	watch := &countingWatch{nodes: nodesWithPodCIDRs(1000), synced: true}
	known := NewNodes(watch, nil, func() overlay.PodCIDRBounds { return overlay.PodCIDRBounds{} }, NewClaims(slog.New(slog.DiscardHandler), 7946))
	for b.Loop() {
		known.List()
	}
}
