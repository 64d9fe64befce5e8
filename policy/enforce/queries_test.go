package enforce

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"

	"github.com/kithnet/kith/policy/compile"
)

// TestCompilerQueryDoesNotWriteTable checks that Query sees the compiler's state both before and after the watches have
// synced, and causes no write.
func TestCompilerQueryDoesNotWriteTable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := &memoryTable{externalChanges: make(chan struct{}, 1)}
		e, _ := startEnforcer(t, table)
		known := func() (n int) {
			if err := e.Query(t.Context(), func(c *compile.Compiler) { n = c.Counts().Policies }); err != nil {
				t.Fatal(err)
			}
			return n
		}
		if n := known(); n != 0 {
			t.Errorf("got %d policies, want 0", n)
		}
		e.Update(putBaseInput)
		e.MarkSynced()
		synctest.Wait()
		writes := table.writeCount()
		if n := known(); n != 1 {
			t.Errorf("%d policies, want 1", n)
		}
		synctest.Wait()
		if n := table.writeCount(); n != writes {
			t.Errorf("Ask caused %d writes, want 0", n-writes)
		}
		over, cancel := context.WithCancel(t.Context())
		cancel()
		if err := New(slog.New(slog.DiscardHandler), table, Options{}).Query(over, func(*compile.Compiler) { t.Error("the query ran with a canceled context") }); err == nil {
			t.Error("Ask with a canceled context returned no error")
		}
	})
}

func TestQueriesSeeTheOldStateUntilBeforeChangeIsDone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ready := make(chan struct{})
		e := New(slog.New(slog.DiscardHandler), &memoryTable{externalChanges: make(chan struct{}, 1)}, Options{
			BeforeChange: func(context.Context) <-chan struct{} { return ready },
		})
		go func() { _ = e.Run(t.Context()) }()
		policies := func() (n int) {
			synctest.Wait()
			if err := e.Query(t.Context(), func(c *compile.Compiler) { n = c.Counts().Policies }); err != nil {
				t.Fatal(err)
			}
			return n
		}
		e.Update(putBaseInput)
		before := policies()
		close(ready)
		if after := policies(); before != 0 || after != 1 {
			t.Errorf("got %d policies before the channel was closed and %d after, want 0 and 1", before, after)
		}
	})
}
