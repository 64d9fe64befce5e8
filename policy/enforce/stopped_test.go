package enforce

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/kithnet/kith/policy/compile"
)

// TestCallsEndWhenEnforcerFails blocks a call with a context that never ends, lets the enforcer fail, and repeats the
// call. The agent exits only after all of its tasks have returned.
func TestCallsEndWhenEnforcerFails(t *testing.T) {
	ctx, noChange := context.Background(), func(*compile.Compiler) {}
	await := func(e *Enforcer) error { return e.Await(ctx, noChange, func(*compile.Compiler) bool { return true }) }
	errWrite := errors.New("the kernel refuses the table")
	for name, tt := range map[string]struct {
		queued int
		call   func(*Enforcer) error
		want   error
	}{
		"Update":                  {maxUpdatesPerWrite, func(e *Enforcer) error { e.Update(noChange); return nil }, nil},
		"Complete":                {maxUpdatesPerWrite, func(e *Enforcer) error { e.MarkSynced(); return nil }, nil},
		"Await with a full queue": {maxUpdatesPerWrite, await, errWrite},
		"Await of a write":        {0, await, errWrite},
		"Ask":                     {0, func(e *Enforcer) error { return e.Query(ctx, noChange) }, errWrite},
		"Proved":                  {0, func(e *Enforcer) error { e.StartupMTUs(ctx); return nil }, nil},
	} {
		t.Run(name, func(t *testing.T) {
			// A call that stays blocked fails the test as a deadlock.
			synctest.Test(t, func(t *testing.T) {
				e := New(slog.New(slog.DiscardHandler), &memoryTable{applyErr: errWrite}, Options{})
				for range tt.queued {
					e.Update(noChange)
				}
				var caller sync.WaitGroup
				caller.Go(func() {
					for _, when := range []string{"before", "after"} {
						if err := tt.call(e); !errors.Is(err, tt.want) {
							t.Errorf("called %s the failure: got %v, want %v", when, err, tt.want)
						}
					}
				})
				synctest.Wait()
				if err := e.Run(t.Context()); !errors.Is(err, errWrite) {
					t.Errorf("Run: got %v, want %v", err, errWrite)
				}
				caller.Wait()
			})
		})
	}
}
