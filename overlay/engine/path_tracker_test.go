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

type quietWays struct{ followed atomic.Int64 }

func (q *quietWays) Follow([]netip.Addr, []path.Destination) error {
	q.followed.Add(1)
	return nil
}
func (*quietWays) Paths() []path.Path { return nil }

type noRules struct{}

func (noRules) Proved(context.Context) []Proof                   { return nil }
func (noRules) SetProved([]Proof)                                {}
func (noRules) Contradictions([]Proof) (map[Proof]uint64, error) { return nil, nil }

type noPeers struct{}

func (noPeers) Peers(context.Context) ([]overlay.PeerStatus, error) { return nil, nil }

// TestPathTrackerPollsOnChangeAndInterval checks that a mesh change updates the probe targets immediately, and that an
// unchanged mesh is polled every five seconds.
func TestTrackingRests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		ways, changed := &quietWays{}, make(chan struct{}, 1)
		tracker := &PathTracker{
			Log: slog.New(slog.DiscardHandler), Mesh: func() overlay.Mesh { return overlay.Mesh{} }, Members: func() []overlay.Member { return nil },
			Peers: noPeers{}, Prober: ways, Rules: noRules{}, Changed: changed,
		}
		done := make(chan error)
		go func() { done <- tracker.Run(ctx) }()
		time.Sleep(trackPause)
		synctest.Wait()
		before := ways.followed.Load()
		changed <- struct{}{}
		synctest.Wait()
		if n := ways.followed.Load() - before; n != 1 {
			t.Errorf("followed %d times after a change, want once", n)
		}
		before = ways.followed.Load()
		time.Sleep(time.Minute)
		synctest.Wait()
		if n := ways.followed.Load() - before; n != 12 {
			t.Errorf("followed %d times in a minute, want 12", n)
		}
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}
