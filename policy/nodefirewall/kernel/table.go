// Package kernel connects the node firewall to the kernel.
//
// Input: compiled rulesets, and renewals of the reopen timer. Output: the table inet kith_firewall, its counters
// and logged packets, and the node's listening sockets.
//
// Invariants: no socket stays open while there is no table. No base chain is attached before all that it refers to is
// complete, so an interrupted write cannot block the node.
//
// Out of scope: the rules (policy/nodefirewall), and when to write them (its controller).
package kernel

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"sync"
	"time"

	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/nodefirewall"
	"github.com/kithnet/kith/policy/ruleset"
)

// Table is the firewall's table in one network namespace. It is safe for concurrent use.
type Table struct {
	// Modified is notified when another process may have changed the table.
	Modified task.Signal

	options []nft.Option
	// readListeners must read the network namespace that options select.
	readListeners func() (listeners, error)

	mu       sync.Mutex
	table    *nft.Table // nil while the kernel has no table
	counters *nft.CounterReader
	packets  map[nodefirewall.Denial]uint64
	// standInRemoved is true if the kernel is known to have no standInTable.
	standInRemoved bool
	// listeners is nil if the last refresh failed.
	listeners       listeners
	listenersReadAt time.Time
}

// NewTable returns a Table without accessing the kernel.
func NewTable(options ...nft.Option) *Table {
	return &Table{options: append(options, nft.WithTableName(nodefirewall.Table)), readListeners: readListeners, packets: map[nodefirewall.Denial]uint64{}}
}

func (t *Table) withReader(do func(*nft.Reader) error) error {
	r, err := nft.OpenReader(t.options...)
	if err != nil {
		return err
	}
	return errors.Join(do(r), r.Close())
}

func (t *Table) exists() (exists bool, err error) {
	err = t.withReader(func(r *nft.Reader) error { exists, err = r.Exists(); return err })
	return exists, err
}

func (t *Table) openAndRead(ctx context.Context) (ruleset.Ruleset, error) {
	if t.table == nil {
		table, err := nft.Open(t.options...)
		if err != nil {
			return ruleset.Ruleset{}, err
		}
		t.table, t.counters = table, nft.NewCounterReader(t.options...)
		go func() {
			for range table.Watch(ctx) {
				t.Modified.Notify()
			}
		}()
	}
	return t.table.Read(ctx)
}

// Read returns the table's contents, without sets that Sync could not create. The result is empty if there is no table.
func (t *Table) Read(ctx context.Context) (ruleset.Ruleset, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if exists, err := t.exists(); !exists {
		return ruleset.Ruleset{}, err
	}
	have, err := t.openAndRead(ctx)
	maps.DeleteFunc(have.Sets, func(_ string, s *ruleset.Set) bool { return len(s.Key) == 0 })
	return have, err
}

// Sync makes the table equal to want, or deletes it if want is empty. It reports whether the table differed.
func (t *Table) Sync(ctx context.Context, want ruleset.Ruleset) (differed bool, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if differed, err = t.sync(ctx, want); err != nil {
		return differed, err
	}
	t.refreshListeners(ctx, 0)
	return differed, t.removeStandIn(ctx)
}

func (t *Table) sync(ctx context.Context, want ruleset.Ruleset) (differed bool, err error) {
	if len(want.Chains) == 0 && t.table == nil {
		if exists, err := t.exists(); !exists {
			return false, err
		}
	}
	have, err := t.openAndRead(ctx)
	if err != nil {
		return false, err
	}
	if len(want.Chains) == 0 {
		return true, errors.Join(t.table.Remove(), t.close())
	}
	tx := ruleset.Diff(have, want)
	switch {
	case len(have.Chains)+len(have.Sets) == 0:
		return true, t.create(ctx, want)
	case tx.Replace || t.table.LacksOwner(): // the table that the boot unit loads has no owner
		return !tx.Empty(), t.recreate(ctx, want)
	}
	return !tx.Empty(), t.table.Apply(ctx, tx)
}

// ExtendReopenTimer makes the reopen timer last at least until the given time, and returns when it expires. The result
// is zero if there is no reopen timer.
func (t *Table) ExtendReopenTimer(ctx context.Context, until time.Time) (time.Time, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.extendReopenTimer(ctx, until)
}

func (t *Table) extendReopenTimer(ctx context.Context, until time.Time) (time.Time, error) {
	if t.table == nil {
		return time.Time{}, nil
	}
	sets, timer := t.table.SetWriter(), nodefirewall.ReopenTimerElement()
	remaining, err := sets.RemainingTimeouts(timer.Set)
	switch wanted := time.Until(until); {
	case err != nil:
		return time.Time{}, err
	case wanted > remaining[timer]+time.Second:
		return until, sets.AddWithTimeout(ctx, map[ruleset.ElementChange]time.Duration{timer: wanted})
	case remaining[timer] == 0:
		return time.Time{}, nil
	}
	return time.Now().Add(remaining[timer]), nil
}

// Counts returns the number of denied packets in each class. After an error, these are the previous numbers.
func (t *Table) Counts() (map[nodefirewall.Denial]uint64, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	var counted []ruleset.RuleCounter
	var err error
	if t.table != nil {
		counted, err = t.counters.Read()
	}
	for _, c := range counted {
		if d, ok := nodefirewall.DenialOf(c.Chain); ok {
			t.packets[d] += c.Packets
			if c.Packets > 0 && dependsOnListeners(d) { // without logging, only the counters show that packets are denied
				t.refreshListeners(context.Background(), maxListenersAge)
			}
		}
	}
	return maps.Clone(t.packets), err
}

// Accepts reports whether the kernel's current rules accept a new connection.
func (t *Table) Accepts(c nodefirewall.Connection) (accepts bool, err error) {
	err = t.withReader(func(r *nft.Reader) error {
		return r.WithView(func(v *nft.View) error { accepts, err = nodefirewall.Simulate(v, c, time.Now()); return err })
	})
	return accepts, err
}

// Print writes the table in nft syntax.
func (t *Table) Print(ctx context.Context, w io.Writer) error {
	exists, err := t.exists()
	if exists {
		return nft.PrintTable(ctx, w, t.options...)
	}
	if err == nil {
		_, err = fmt.Fprintln(w, "# The node has no firewall.")
	}
	return err
}

// Close closes the sockets. The table stays in the kernel.
func (t *Table) Close() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.close()
}

func (t *Table) close() (err error) {
	if t.table != nil {
		err = t.table.Close()
	}
	t.table = nil
	return err
}
