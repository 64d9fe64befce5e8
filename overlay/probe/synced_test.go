package probe

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay/path"
)

func TestNodeCountsAsSyncedOnlyWhileItsResponsesSaySo(t *testing.T) {
	config := path.DefaultConfig()
	config.Interval, config.Timeout = 50*time.Millisecond, 200*time.Millisecond
	var isSynced, wasNotified atomic.Bool
	a, b := New(testPort, config), New(testPort, config)
	a.OnSynced, b.IsSynced = func() { wasNotified.Store(true) }, isSynced.Load
	start := func(p *Prober, own string, target path.Destination) (stop func()) {
		if err := p.SetTargets([]netip.Addr{mustParseAddr(own)}, []path.Destination{target}); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() { _ = p.Run(ctx) })
		return func() { cancel(); running.Wait() }
	}
	defer start(a, "127.39.0.1", newDestination("b", "127.39.0.2"))()
	stopB := start(b, "127.39.0.2", newDestination("a", "127.39.0.1"))
	defer stopB()

	kithtest.Eventually(t, "the unsynced node responds", func() bool { return slices.Contains(a.Responsive(), "b") })
	if got := a.Synced(); len(got) > 0 || wasNotified.Load() {
		t.Fatalf("got the synced nodes %v and notified %t, want neither", got, wasNotified.Load())
	}
	for _, change := range []func(){func() { isSynced.Store(false) }, stopB} {
		wasNotified.Store(false)
		isSynced.Store(true)
		kithtest.Eventually(t, "the node counts as synced", func() bool { return a.Synced()["b"] && wasNotified.Load() })
		change()
		kithtest.Eventually(t, "the node counts as silent", func() bool { return !a.Synced()["b"] })
	}
}
