package enforce

import (
	"context"
	"fmt"

	"github.com/kithnet/kith/policy/internal/fastpath"
	"github.com/kithnet/kith/policy/ruleset"
)

// begin takes the table as it is found. A node that has none becomes a closed one before anything else happens on it.
func (e *Enforcer) begin(ctx context.Context) error {
	have, err := e.table.Read(ctx)
	if err != nil {
		return fmt.Errorf("read table: %w", err)
	}
	e.found, e.fastPath.generation = have, e.fastPath.mask.Current(have)
	if len(have.Chains) > 0 {
		e.keepProofs(have.Proofs())
		return nil
	}
	e.found = e.options.newCompiler().Ruleset()
	if err := e.table.Apply(ctx, ruleset.Diff(have, e.found)); err != nil {
		return fmt.Errorf("write initial deny-all table: %w", err)
	}
	return nil
}

// keepProofs goes on with what was proved before this agent: until its own probes know better, a restart changes nothing.
func (e *Enforcer) keepProofs(all []ruleset.Proof) {
	e.compiler.SetProved(all)
	e.mu.Lock()
	defer e.mu.Unlock()
	e.proved = all
}

// Proved returns what was proved before this agent, once the table as it was found is read, or ctx ends.
func (e *Enforcer) Proved(ctx context.Context) []ruleset.Proof {
	select {
	case <-e.begun:
	case <-ctx.Done():
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.proved
}

// hold undoes, while the input is not complete, what somebody else has changed: the table as it was found is the last
// policy that this node knows.
func (e *Enforcer) hold(ctx context.Context) error {
	if !e.unknown {
		return nil
	}
	have, err := e.table.Read(ctx)
	if err != nil {
		return fmt.Errorf("read table: %w", err)
	}
	e.unknown = false
	transaction := ruleset.Diff(have, e.found)
	e.undo(have, transaction, ruleset.Transaction{})
	if e.fastPath.tampered || !transaction.Empty() {
		e.fastPath.generation = fastpath.Suspended
		e.fastPath.mask.Put(e.found, fastpath.Suspended)
		transaction = ruleset.Diff(have, e.found)
	}
	if transaction.Empty() {
		return nil
	}
	if err := e.table.Apply(ctx, transaction); err != nil {
		return fmt.Errorf("restore the table found at startup: %w", err)
	}
	return nil
}
