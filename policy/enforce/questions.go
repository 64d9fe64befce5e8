package enforce

import (
	"context"

	"github.com/kithnet/kith/policy/compile"
)

// Ask has a question answered between two writes, and returns when it is. A question changes nothing, and nothing is written for
// it. What was handed in and not taken yet is not known to who answers.
func (e *Enforcer) Ask(ctx context.Context, question func(*compile.Compiler)) error {
	done := make(chan struct{})
	select {
	case e.asked <- func(c *compile.Compiler) { defer close(done); question(c) }:
		<-done
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Written returns the number of the last write to the table, and whether the kernel holds what all of the input asks for.
func (e *Enforcer) Written() (uint64, bool) {
	now := e.Enforcement()
	return now.Apply.Transactions, now.Enforcing
}
