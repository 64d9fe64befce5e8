package enforce

import (
	"context"
	"fmt"

	"github.com/kithnet/kith/policy/internal/fastpath"
	"github.com/kithnet/kith/policy/ruleset"
)

// loadStartupTable reads the existing table, which stays in effect until the watches have synced. If no table exists,
// it installs a deny-all table.
func (e *Enforcer) loadStartupTable(ctx context.Context) error {
	have, err := e.table.Read(ctx)
	if err != nil {
		return fmt.Errorf("read table: %w", err)
	}
	e.startupRuleset, e.fastPath.generation = have, e.fastPath.mask.CurrentGeneration(have)
	if len(have.Chains) > 0 {
		e.inheritPathMTUs(have.ConfirmedMTUs())
		return nil
	}
	e.startupRuleset = e.options.newCompiler().Ruleset()
	if err := e.table.Apply(ctx, ruleset.Diff(have, e.startupRuleset)); err != nil {
		return fmt.Errorf("write initial deny-all table: %w", err)
	}
	return nil
}

// inheritPathMTUs keeps the path MTUs that the previous agent confirmed, so that a restart changes nothing until new
// probes have results.
func (e *Enforcer) inheritPathMTUs(all []ruleset.ConfirmedMTU) {
	e.compiler.SetConfirmedMTUs(all)
	e.mu.Lock()
	defer e.mu.Unlock()
	e.startupPathMTUs = all
}

// StartupMTUs returns the confirmed path MTUs that the previous agent left in the table. It blocks until the table has
// been read at startup, ctx is done or Run has returned.
func (e *Enforcer) StartupMTUs(ctx context.Context) []ruleset.ConfirmedMTU {
	select {
	case <-e.startupTableRead:
	case <-ctx.Done():
	case <-e.stopped:
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.startupPathMTUs
}

// restoreStartupTable reverts changes by other processes before the watches have synced. It restores the table found at
// startup, which holds the latest policies that this node knows.
func (e *Enforcer) restoreStartupTable(ctx context.Context) error {
	if !e.needResync {
		return nil
	}
	have, err := e.table.Read(ctx)
	if err != nil {
		return fmt.Errorf("read table: %w", err)
	}
	e.needResync = false
	transaction := ruleset.Diff(have, e.startupRuleset)
	e.recordDrift(have, transaction, ruleset.Transaction{})
	if e.fastPath.tampered || !transaction.Empty() {
		e.fastPath.generation = fastpath.Suspended
		e.fastPath.mask.PutChains(e.startupRuleset, fastpath.Suspended)
		transaction = ruleset.Diff(have, e.startupRuleset)
	}
	if transaction.Empty() {
		return nil
	}
	if err := e.table.Apply(ctx, transaction); err != nil {
		return fmt.Errorf("restore the table found at startup: %w", err)
	}
	return nil
}
