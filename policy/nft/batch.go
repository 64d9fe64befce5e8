package nft

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/google/nftables"

	"github.com/kithnet/kith/policy/internal/transition"
	"github.com/kithnet/kith/policy/ruleset"
)

// write commits tx, in several batches if it does not fit in one.
func (t *Table) write(ctx context.Context, tx ruleset.Transaction) error {
	if tx.Empty() {
		return nil
	}
	t.sharedDrain = nil
	if tx.Replace {
		clear(t.setSpecs)
		t.conn.AddTable(t.nftTable)
		t.conn.DelTable(t.nftTable)
		t.conn.AddTable(t.nftTable)
	}
	for _, s := range tx.AddSets {
		t.setSpecs[s.Name] = s
	}
	w := batchWriter{Table: t, singleBatch: transition.IsSwitch(tx)}
	if err := w.writeTransaction(ctx, tx); err != nil {
		return errors.Join(err, t.resetEncoder())
	}
	for _, name := range tx.DeleteSets {
		delete(t.setSpecs, name)
	}
	return nil
}

// elementOp is the addition or deletion of one set element.
type elementOp struct {
	delete bool
	ruleset.ElementChange
}

// batchWriter encodes a transaction into netlink batches that stay below the table's size limit.
type batchWriter struct {
	*Table
	singleBatch bool // the transaction must not be split
	batchBytes  int  // estimated size of the current batch, in bytes
	// pendingElements are consecutive additions to, or deletions from, one set. They are sent in one message, so that
	// the kernel looks the set up only once.
	pendingElements []nftables.SetElement
	pendingBytes    int
	pendingOp       elementOp
}

// writeTransaction writes tx, and starts a new batch whenever one is full. It creates objects before anything that
// refers to them, and deletes them last.
func (w *batchWriter) writeTransaction(ctx context.Context, tx ruleset.Transaction) error {
	if err := w.addSetsAndChains(ctx, tx); err != nil {
		return err
	}
	for _, e := range tx.DeleteElements {
		if err := w.queueElement(ctx, elementOp{delete: true, ElementChange: e}); err != nil {
			return err
		}
	}
	for _, e := range tx.AddElements {
		if err := w.queueElement(ctx, elementOp{ElementChange: e}); err != nil {
			return err
		}
	}
	if err := w.flushElements(); err != nil {
		return err
	}
	for _, c := range tx.SetRules {
		if err := w.replaceRules(ctx, c); err != nil {
			return err
		}
	}
	if err := w.deleteSetsAndChains(ctx, tx); err != nil {
		return err
	}
	return w.flush(ctx)
}

// sortByChangeFrequency returns the sets with the most frequently changed ones first. Creating them in that order
// speeds up later updates, because the kernel finds a set by searching the table's sets in order of creation.
func sortByChangeFrequency(sets []ruleset.SetSpec) []ruleset.SetSpec {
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

func (w *batchWriter) addSetsAndChains(ctx context.Context, tx ruleset.Transaction) error {
	if len(tx.AddSets)+len(tx.AddChains) > 0 {
		w.conn.AddTable(w.nftTable)
	}
	for _, spec := range sortByChangeFrequency(tx.AddSets) {
		if err := w.reserveBatchSpace(ctx, sizeOfSet); err != nil {
			return err
		}
		set, err := encodeSet(w.nftTable, spec)
		if err != nil {
			return err
		}
		if err := w.conn.AddSet(set, nil); err != nil {
			return fmt.Errorf("create set %s: %w", spec.Name, err)
		}
	}
	for _, spec := range tx.AddChains {
		if err := w.reserveBatchSpace(ctx, sizeOfChain); err != nil {
			return err
		}
		chain, err := encodeChain(w.nftTable, spec)
		if err != nil {
			return err
		}
		w.conn.AddChain(chain)
	}
	return nil
}

func (w *batchWriter) queueElement(ctx context.Context, c elementOp) error {
	size := sizeOfElement(c.ElementChange)
	if err := w.reserveBatchSpace(ctx, size); err != nil {
		return err
	}
	spec, ok := w.setSpecs[c.Set]
	if !ok {
		return fmt.Errorf("there is no set %s", c.Set)
	}
	if n := keyLen(spec.Key); len(c.Key.Low) != n || spec.Interval && len(c.Key.High) != n {
		return fmt.Errorf("set %s: a key has %d and %d bytes, not %d", c.Set, len(c.Key.Low), len(c.Key.High), n)
	}
	if w.pendingOp.Set != c.Set || w.pendingOp.delete != c.delete || w.pendingBytes+size > maxElementListBytes {
		if err := w.flushElements(); err != nil {
			return err
		}
	}
	w.pendingElements, w.pendingOp = appendElement(w.pendingElements, spec, c), c
	w.pendingBytes += size
	return nil
}

// flushElements encodes the pending elements as one message. To keep the order, it must be called before any other
// message is added to the batch.
func (w *batchWriter) flushElements() error {
	if len(w.pendingElements) == 0 {
		return nil
	}
	set, write := &nftables.Set{Table: w.nftTable, Name: w.pendingOp.Set}, w.conn.SetAddElements
	if w.pendingOp.delete {
		write = w.conn.SetDeleteElements
	}
	err := write(set, w.pendingElements)
	w.pendingElements, w.pendingBytes = w.pendingElements[:0], 0
	return err
}

// replaceRules replaces all rules of a chain. It never splits a chain across batches.
func (w *batchWriter) replaceRules(ctx context.Context, c ruleset.Chain) error {
	if err := w.reserveBatchSpace(ctx, sizeOfRules(c)); err != nil {
		return err
	}
	chain := &nftables.Chain{Table: w.nftTable, Name: c.Name}
	w.conn.FlushChain(chain)
	for _, r := range c.Rules {
		rule, err := encodeRule(chain, r, w.setSpecs)
		if err != nil {
			return err
		}
		w.conn.AddRule(rule)
	}
	return nil
}

// deleteSetsAndChains flushes the chains, deletes the sets, and then deletes the chains. This order is needed because
// chains may refer to each other and to sets, and map elements may refer to chains.
func (w *batchWriter) deleteSetsAndChains(ctx context.Context, tx ruleset.Transaction) error {
	flushChain := func(name string) { w.conn.FlushChain(&nftables.Chain{Table: w.nftTable, Name: name}) }
	deleteChain := func(name string) { w.conn.DelChain(&nftables.Chain{Table: w.nftTable, Name: name}) }
	deleteSet := func(name string) { w.conn.DelSet(&nftables.Set{Table: w.nftTable, Name: name}) }
	for _, step := range []struct {
		names []string
		do    func(string)
	}{{tx.DeleteChains, flushChain}, {tx.DeleteSets, deleteSet}, {tx.DeleteChains, deleteChain}} {
		for _, name := range step.names {
			if err := w.reserveBatchSpace(ctx, sizeOfDeletion); err != nil {
				return err
			}
			step.do(name)
		}
	}
	return nil
}

// reserveBatchSpace adds size bytes to the current batch's size. If that would exceed the limit, it first sends the
// batch and starts a new one.
func (w *batchWriter) reserveBatchSpace(ctx context.Context, size int) error {
	if !w.singleBatch && w.batchBytes > 0 && w.batchBytes+size > w.maxBatchBytes {
		if err := w.flush(ctx); err != nil {
			return err
		}
	}
	w.batchBytes += size
	return nil
}

// flush sends the current batch to the kernel.
func (w *batchWriter) flush(ctx context.Context) error {
	w.batchBytes = 0
	if err := errors.Join(ctx.Err(), w.flushElements()); err != nil {
		return err
	}
	if err := w.conn.Flush(); err != nil {
		return w.describeFlushError(err)
	}
	w.mustReplace = false
	return nil
}
