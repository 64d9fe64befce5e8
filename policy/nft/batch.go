package nft

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/google/nftables"

	"github.com/kithnet/kith/policy/ruleset"
)

// write commits tx, in several batches if it does not fit in one.
func (t *Table) write(ctx context.Context, tx ruleset.Transaction) error {
	if tx.Empty() {
		return nil
	}
	t.sharedDrain = nil
	if tx.Replace {
		clear(t.sets)
		t.conn.AddTable(t.kernel)
		t.conn.DelTable(t.kernel)
		t.conn.AddTable(t.kernel)
	}
	for _, s := range tx.AddSets {
		t.sets[s.Name] = s
	}
	w := writer{Table: t}
	if err := w.transaction(ctx, tx); err != nil {
		return errors.Join(err, t.encode())
	}
	for _, name := range tx.DeleteSets {
		delete(t.sets, name)
	}
	return nil
}

// elementOp is the addition or deletion of one set element.
type change struct {
	delete bool
	ruleset.ElementChange
}

// batchWriter encodes a transaction into netlink batches that stay below the table's size limit.
type writer struct {
	*Table
	size int // estimated bytes in the current batch
	// pendingElements are consecutive additions to, or deletions from, one set. They are sent in one message, so that
	// the kernel looks the set up only once.
	list     []nftables.SetElement
	listSize int
	listOf   change
}

// writeTransaction writes tx, and starts a new batch whenever one is full. It creates objects before anything that
// refers to them, and deletes them last.
func (w *writer) transaction(ctx context.Context, tx ruleset.Transaction) error {
	if err := w.structure(ctx, tx); err != nil {
		return err
	}
	for _, e := range tx.DeleteElements {
		if err := w.change(ctx, change{delete: true, ElementChange: e}); err != nil {
			return err
		}
	}
	for _, e := range tx.AddElements {
		if err := w.change(ctx, change{ElementChange: e}); err != nil {
			return err
		}
	}
	if err := w.closeList(); err != nil {
		return err
	}
	for _, c := range tx.SetRules {
		if err := w.rules(ctx, c); err != nil {
			return err
		}
	}
	if err := w.deletions(ctx, tx); err != nil {
		return err
	}
	return w.flush(ctx)
}

// sortByChangeFrequency returns the sets with the most frequently changed ones first. The kernel finds a set by walking
// the table's sets in the order of their creation.
func byUse(sets []ruleset.SetSpec) []ruleset.SetSpec {
	rank := func(s ruleset.SetSpec) int {
		if s.Data != ruleset.TypeNone || s.Key[0] == ruleset.TypeIfName {
			return 0
		}
		return 1
	}
	out := slices.Clone(sets)
	slices.SortStableFunc(out, func(a, b ruleset.SetSpec) int { return rank(a) - rank(b) })
	return out
}

func (w *writer) structure(ctx context.Context, tx ruleset.Transaction) error {
	if len(tx.AddSets)+len(tx.AddChains) > 0 {
		w.conn.AddTable(w.kernel)
	}
	for _, spec := range byUse(tx.AddSets) {
		if err := w.makeRoom(ctx, sizeOfSet); err != nil {
			return err
		}
		set, err := kernelSet(w.kernel, spec)
		if err != nil {
			return err
		}
		if err := w.conn.AddSet(set, nil); err != nil {
			return fmt.Errorf("create set %s: %w", spec.Name, err)
		}
	}
	for _, spec := range tx.AddChains {
		if err := w.makeRoom(ctx, sizeOfChain); err != nil {
			return err
		}
		chain, err := kernelChain(w.kernel, spec)
		if err != nil {
			return err
		}
		w.conn.AddChain(chain)
	}
	return nil
}

func (w *writer) change(ctx context.Context, c change) error {
	size := sizeOfElement(c.ElementChange)
	if err := w.makeRoom(ctx, size); err != nil {
		return err
	}
	spec, ok := w.sets[c.Set]
	if !ok {
		return fmt.Errorf("there is no set %s", c.Set)
	}
	if n := keyLen(spec.Key); len(c.Key.Low) != n || spec.Interval && len(c.Key.High) != n {
		return fmt.Errorf("set %s: a key has %d and %d bytes, not %d", c.Set, len(c.Key.Low), len(c.Key.High), n)
	}
	if w.listOf.Set != c.Set || w.listOf.delete != c.delete || w.listSize+size > maxList {
		if err := w.closeList(); err != nil {
			return err
		}
	}
	w.list, w.listOf = appendElement(w.list, spec, c), c
	w.listSize += size
	return nil
}

// flushElements encodes the pending elements as one message. To keep the order, it must be called before any other
// message is added to the batch.
func (w *writer) closeList() error {
	if len(w.list) == 0 {
		return nil
	}
	set, write := &nftables.Set{Table: w.kernel, Name: w.listOf.Set}, w.conn.SetAddElements
	if w.listOf.delete {
		write = w.conn.SetDeleteElements
	}
	err := write(set, w.list)
	w.list, w.listSize = w.list[:0], 0
	return err
}

// replaceRules replaces all rules of a chain. It never splits a chain across batches.
func (w *writer) rules(ctx context.Context, c ruleset.Chain) error {
	if err := w.makeRoom(ctx, sizeOfRules(c)); err != nil {
		return err
	}
	chain := &nftables.Chain{Table: w.kernel, Name: c.Name}
	w.conn.FlushChain(chain)
	for _, r := range c.Rules {
		rule, err := kernelRule(chain, r, w.sets)
		if err != nil {
			return err
		}
		w.conn.AddRule(rule)
	}
	return nil
}

// deleteSetsAndChains flushes the chains, deletes the sets, and then deletes the chains. This order is needed because
// chains may refer to each other and to sets, and map elements may refer to chains.
func (w *writer) deletions(ctx context.Context, tx ruleset.Transaction) error {
	flushChain := func(name string) { w.conn.FlushChain(&nftables.Chain{Table: w.kernel, Name: name}) }
	deleteChain := func(name string) { w.conn.DelChain(&nftables.Chain{Table: w.kernel, Name: name}) }
	deleteSet := func(name string) { w.conn.DelSet(&nftables.Set{Table: w.kernel, Name: name}) }
	for _, step := range []struct {
		names []string
		do    func(string)
	}{{tx.DeleteChains, flushChain}, {tx.DeleteSets, deleteSet}, {tx.DeleteChains, deleteChain}} {
		for _, name := range step.names {
			if err := w.makeRoom(ctx, sizeOfDeletion); err != nil {
				return err
			}
			step.do(name)
		}
	}
	return nil
}

// reserve accounts for size more bytes, and first sends the current batch if they would not fit.
func (w *writer) makeRoom(ctx context.Context, size int) error {
	if w.size > 0 && w.size+size > w.limit {
		if err := w.flush(ctx); err != nil {
			return err
		}
	}
	w.size += size
	return nil
}

// flush sends the current batch to the kernel.
func (w *writer) flush(ctx context.Context) error {
	w.size = 0
	if err := errors.Join(ctx.Err(), w.closeList()); err != nil {
		return err
	}
	if err := w.conn.Flush(); err != nil {
		return w.explain(err)
	}
	w.replace = false
	return nil
}
