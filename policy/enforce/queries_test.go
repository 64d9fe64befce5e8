package enforce

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"

	"github.com/kithnet/kith/policy/compile"
)

// TestAskReadsCompilerWithoutWriting checks that Ask sees the compiler's state before and after the input is complete,
// and causes no write.
func TestAskReadsCompilerWithoutWriting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := &memoryTable{externalChanges: make(chan struct{}, 1)}
		e, _ := startEnforcer(t, table)
		known := func() (n int) {
			if err := e.Ask(t.Context(), func(c *compile.Compiler) { n = c.Counts().Policies }); err != nil {
				t.Fatal(err)
			}
			return n
		}
		if n := known(); n != 0 {
			t.Errorf("%d policies before there are any", n)
		}
		e.Update(putBaseInput)
		e.Complete()
		synctest.Wait()
		writes := table.writeCount()
		if n := known(); n != 1 {
			t.Errorf("%d policies, want 1", n)
		}
		synctest.Wait()
		if n := table.writeCount(); n != writes {
			t.Errorf("a question made %d writes", n-writes)
		}
		over, cancel := context.WithCancel(t.Context())
		cancel()
		if err := New(slog.New(slog.DiscardHandler), table, Options{}).Ask(over, func(*compile.Compiler) { t.Error("answered") }); err == nil {
			t.Error("who does not wait any more has an answer")
		}
	})
}
