//go:build ignore

package main

import (
	"context"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/gossip"
	"github.com/kithnet/kith/overlay/kube"
)

// viewInterval is the least time between two updates of a view, each of which reads all nodes.
const viewInterval = 200 * time.Millisecond

// view holds the part of a list that one peer's engine sees: the peer itself and the real nodes.
type view[T any] struct {
	mu      sync.Mutex
	items   []T
	changed task.Signal
}

func (v *view[T]) set(items []T) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if !reflect.DeepEqual(items, v.items) {
		v.items = items
		v.changed.Notify()
	}
}

func (v *view[T]) get() []T {
	v.mu.Lock()
	defer v.mu.Unlock()
	return slices.Clone(v.items)
}

// sharedWatch feeds the views of all peers from one watch of the Nodes.
type sharedWatch struct {
	*kube.Nodes
	mu    sync.Mutex
	views []*nodeView
}

func (w *sharedWatch) newView(visible []string) *nodeView {
	w.mu.Lock()
	defer w.mu.Unlock()
	v := &nodeView{Nodes: w.Nodes, visible: visible}
	w.views = append(w.views, v)
	w.fill(v)
	return v
}

func (w *sharedWatch) updateViews(ctx context.Context) error {
	for changed := w.Changed(); task.Sleep(ctx, viewInterval); {
		<-changed
		w.mu.Lock()
		w.fill(w.views...)
		w.mu.Unlock()
	}
	return nil
}

func (w *sharedWatch) fill(views ...*nodeView) {
	byName := map[string][]overlay.Node{}
	for _, n := range w.List() {
		byName[n.Name] = []overlay.Node{n}
	}
	for _, v := range views {
		var nodes []overlay.Node
		for _, name := range v.visible {
			nodes = append(nodes, byName[name]...)
		}
		v.set(nodes)
	}
}

// nodeView implements engine.NodeWatch.
type nodeView struct {
	*kube.Nodes
	view[overlay.Node]
	visible []string
}

func (v *nodeView) List() []overlay.Node     { return v.get() }
func (v *nodeView) Changed() <-chan struct{} { return v.changed.Subscribe() }
func (v *nodeView) Touch()                   { v.changed.Notify() }

// memberView implements engine.Membership.
type memberView struct {
	*gossip.Gossip
	view[overlay.Member]
	visible     []string
	hiddenSeeds map[string][]netip.AddrPort
}

func (v *memberView) Members() []overlay.Member { return v.get() }
func (v *memberView) Changed() <-chan struct{}  { return v.changed.Subscribe() }

// SetSeeds adds the simulated peers, so that gossip spans the whole cluster.
func (v *memberView) SetSeeds(seeds map[string][]netip.AddrPort) {
	all := maps.Clone(v.hiddenSeeds)
	maps.Copy(all, seeds)
	v.Gossip.SetSeeds(all)
}

// join waits until gossip has as many members as there are seeds. It must not run concurrently with update.
func (v *memberView) join(seeds map[string][]netip.AddrPort) {
	v.Gossip.SetSeeds(seeds)
	for len(v.Gossip.Members()) < len(seeds) {
		<-v.Gossip.Changed()
	}
}

func (v *memberView) update(ctx context.Context) error {
	for {
		v.set(slices.DeleteFunc(v.Gossip.Members(), func(m overlay.Member) bool { return !slices.Contains(v.visible, m.Name) }))
		if !task.Sleep(ctx, viewInterval) {
			return nil
		}
		<-v.Gossip.Changed()
	}
}
