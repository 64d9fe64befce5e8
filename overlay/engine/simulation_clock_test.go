package engine

import (
	"context"
	"fmt"
	"reflect"
	"testing"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/path"
)

// nodeClock converts the times that Lanes receives to the node's own clock. Only Lanes and WireGuard compare their
// clock with another node's, so the other components use the simulation's clock.
type nodeClock struct{ *simAgent }

func (c nodeClock) Step(ctx context.Context, seen Observation) ([claim.Lanes]claim.Key, map[string]overlay.Path, error) {
	seen.now = seen.now.Add(c.clockOffset)
	return c.laneSelector.Step(ctx, seen)
}

func (c nodeClock) Peers(ctx context.Context) ([]overlay.PeerStatus, error) {
	peers, err := simDevice{c.simNode}.Peers(ctx)
	shiftTimes(reflect.ValueOf(peers), c.clockOffset)
	return peers, err
}

func (c nodeClock) paths() []path.Path {
	paths := c.prober.Paths()
	shiftTimes(reflect.ValueOf(paths), c.clockOffset)
	return paths
}

// shiftTimes adds offset to every exported time in v that is not zero.
func shiftTimes(v reflect.Value, offset time.Duration) {
	switch {
	case offset == 0 || !v.CanInterface():
	case v.Type() == reflect.TypeFor[time.Time]():
		if at := v.Addr().Interface().(*time.Time); !at.IsZero() {
			*at = at.Add(offset)
		}
	case v.Kind() == reflect.Struct:
		for i := range v.NumField() {
			shiftTimes(v.Field(i), offset)
		}
	case v.Kind() == reflect.Slice || v.Kind() == reflect.Array:
		for i := range v.Len() {
			shiftTimes(v.Index(i), offset)
		}
	}
}

// wrongClock sets the node's clock. The agent must be stopped, because the simulation has no monotonic clock.
func (n *simNode) wrongClock(offset time.Duration) simFault {
	return simFault{fmt.Sprintf("the clock of %s is off by %s", n.name, offset), func() func() {
		n.clockOffset = offset
		return nil
	}}
}

func TestLostPresharedKeysAreRenegotiatedWithWrongClock(t *testing.T) {
	for _, offset := range []time.Duration{-time.Hour, -20 * time.Second, time.Hour} {
		t.Run(fmt.Sprint("always/", offset), func(t *testing.T) {
			forSeeds(t, 4, []topology{"nn", "nn", "H p", "s H"}, func(s *simulation) {
				s.begin(s.nodes[s.random.IntN(2)].wrongClock(offset))
				s.verifyRecovery(recoveryLimit)
				s.inject(0, time.Second, s.nodes[s.random.IntN(2)].presharedKeyLoss())
				s.verifyRecovery(recoveryLimit)
			})
		})
		t.Run(fmt.Sprint("since the loss/", offset), func(t *testing.T) {
			forSeeds(t, 4, []topology{"nn"}, func(s *simulation) {
				s.verifyRecovery(recoveryLimit)
				n := s.nodes[s.random.IntN(2)]
				s.inject(0, time.Second, n.presharedKeyLoss())
				s.inject(0, 0, n.wrongClock(offset))
				s.verifyRecovery(recoveryLimit)
			})
		})
	}
}
