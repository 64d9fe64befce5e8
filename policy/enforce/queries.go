package enforce

import (
	"context"

	"github.com/kithnet/kith/policy/compile"
)

// Query runs a read-only query on the compiler between two writes, and returns when it has finished. It triggers no
// write. The query does not see changes that are still queued. Query fails if ctx is done or Run returns first.
func (e *Enforcer) Query(ctx context.Context, query func(*compile.Compiler)) error {
	done := make(chan struct{})
	select {
	case e.queries <- func(c *compile.Compiler) { defer close(done); query(c) }:
		<-done
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-e.stopped:
		return e.stopErr
	}
}

// announceChange calls Options.BeforeChange, and answers queries for as long as its result requires.
func (e *Enforcer) announceChange(ctx context.Context) {
	if e.options.BeforeChange == nil {
		return
	}
	for ready := e.options.BeforeChange(ctx); ready != nil; {
		select {
		case <-ready:
			return
		case query := <-e.queries:
			query(e.compiler)
		}
	}
}

// TransactionCount returns the number of transactions written so far, and reports whether policies are being enforced:
// all watches have synced, and the last write succeeded.
func (e *Enforcer) TransactionCount() (uint64, bool) {
	now := e.Status()
	return now.Apply.Transactions, now.Enforcing
}
