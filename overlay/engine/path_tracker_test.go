package engine

import (
	"context"
	"log/slog"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/path"
)

type countingProber struct{ followCalls atomic.Int64 }

func (p *countingProber) SetTargets([]netip.Addr, []path.Destination) error {
	p.followCalls.Add(1)
	return nil
}
func (*countingProber) Paths() []path.Path { return nil }

type nopRules struct{}

func (nopRules) ConfirmedMTUs(context.Context) []ConfirmedMTU                   { return nil }
func (nopRules) SetConfirmedMTUs([]ConfirmedMTU)                                {}
func (nopRules) ICMPDropCounts([]ConfirmedMTU) (map[ConfirmedMTU]uint64, error) { return nil, nil }

type noPeers struct{}

func (noPeers) Peers(context.Context) ([]overlay.PeerStatus, error) { return nil, nil }

// TestPathTrackerPollsOnChangeAndInterval checks that a mesh change updates the probe targets immediately, and that an
// unchanged mesh is polled every five seconds.
func TestPathTrackerPollsOnChangeAndInterval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		prober, changed := &countingProber{}, make(chan struct{}, 1)
		tracker := &PathTracker{
			Log: slog.New(slog.DiscardHandler), Mesh: func() overlay.Mesh { return overlay.Mesh{} }, Members: func() []overlay.Member { return nil },
			Peers: noPeers{}, Prober: prober, Rules: nopRules{}, Changed: changed,
		}
		done := make(chan error)
		go func() { done <- tracker.Run(ctx) }()
		time.Sleep(minPeerPollInterval)
		synctest.Wait()
		before := prober.followCalls.Load()
		changed <- struct{}{}
		synctest.Wait()
		if n := prober.followCalls.Load() - before; n != 1 {
			t.Errorf("followed %d times after a change, want once", n)
		}
		before = prober.followCalls.Load()
		time.Sleep(time.Minute)
		synctest.Wait()
		if n := prober.followCalls.Load() - before; n != 12 {
			t.Errorf("followed %d times in a minute, want 12", n)
		}
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}
