package writer

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/policy/conditions"
)

// startLoop runs a writer without a majority for one object. It returns the channel for changes of reports.
func startLoop(t *testing.T, write func(context.Context) error) chan<- struct{} {
	changed := make(chan struct{})
	loop := Loop{
		Log: slog.New(slog.DiscardHandler), ReportsChanged: changed,
		Nodes: func() ([]conditions.Node, bool) { return []conditions.Node{{Name: "a", Live: true}, {Name: "b"}}, true },
		Kind: Kind{
			HasObjects: func() bool { return true },
			Updates: func([]conditions.Node) []conditions.Update {
				return []conditions.Update{{UID: "1", Conditions: []metav1.Condition{{Reason: "Waiting"}}, Write: write}}
			},
		},
	}
	go loop.Run(t.Context())
	return changed
}

func TestConstantChangesDelayAWriteButDoNotPreventIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var written atomic.Bool
		changed := startLoop(t, func(context.Context) error { written.Store(true); return nil })
		for start := time.Now(); time.Since(start) < 2*maxDelay; time.Sleep(300 * time.Millisecond) {
			changed <- struct{}{}
			if got, want := written.Load(), time.Since(start) > maxDelay; got != want {
				t.Fatalf("after %s: got written=%t, want %t", time.Since(start), got, want)
			}
		}
	})
}

func TestMinorityWriterRetriesFailuresButRarelyRepeatsItself(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var attempts atomic.Int32
		startLoop(t, func(context.Context) error {
			if attempts.Add(1) < 3 {
				return errors.New("connection refused")
			}
			return nil
		})
		for _, want := range []int32{3, 4} {
			time.Sleep(minorityRepeatInterval)
			if got := attempts.Load(); got != want {
				t.Errorf("got %d attempts, want %d", got, want)
			}
		}
	})
}
