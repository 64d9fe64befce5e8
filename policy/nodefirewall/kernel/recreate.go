package kernel

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/nodefirewall"
	"github.com/kithnet/kith/policy/ruleset"
)

// standInTable is the name of a temporary table that enforces the firewall while its table is recreated.
const standInTable = nodefirewall.Table + "_standin"

func (t *Table) newStandIn() *Table {
	return &Table{options: append(slices.Clone(t.options), nft.WithTableName(standInTable))}
}

// recreate replaces the table and keeps its time limits, while a stand-in enforces the same rules. One transaction
// would not do: a large table does not fit in a batch, and a packet in flight can find both the old and the new base
// chain empty.
func (t *Table) recreate(ctx context.Context, want ruleset.Ruleset) (err error) {
	expiry, err := t.extendReopenTimer(ctx, time.Time{})
	if err != nil {
		return err
	}
	if want.Sets[nodefirewall.ReopenTimerSet] == nil {
		expiry = time.Time{}
	}
	var bootLifetimes map[ruleset.ElementChange]time.Duration
	if want.Sets[nodefirewall.BootSet] != nil { // the agent repairs the saved firewall before it knows the objects
		if bootLifetimes, err = t.table.SetWriter().RemainingTimeouts(nodefirewall.BootSet); err != nil {
			return err
		}
	}
	standIn := t.newStandIn()
	defer func() { err = errors.Join(err, standIn.close()) }()
	t.standInRemoved = false
	for _, table := range []*Table{standIn, t} {
		if _, err := table.openAndRead(ctx); err != nil {
			return err
		}
		if err := table.create(ctx, want); err != nil {
			return err
		}
		if _, err := table.extendReopenTimer(ctx, expiry); err != nil {
			return err
		}
		if err := table.table.SetWriter().AddWithTimeout(ctx, bootLifetimes); err != nil {
			return err
		}
		if err := nft.Drain(); err != nil {
			return err
		}
	}
	return nil
}

// create writes a new table in place of any existing one. It first writes a table that does nothing, and then updates
// that table to want. Package nft attaches the base chains of an update last, whereas it lets a new table block traffic
// until the table is complete.
func (t *Table) create(ctx context.Context, want ruleset.Ruleset) error {
	const name = "placeholder"
	inert := ruleset.Ruleset{Chains: map[string]*ruleset.Chain{name: {ChainSpec: ruleset.ChainSpec{Name: name}}}}
	tx := ruleset.Diff(ruleset.Ruleset{}, inert)
	tx.Replace = true
	if err := t.table.Apply(ctx, tx); err != nil {
		return err
	}
	return t.table.Apply(ctx, ruleset.Diff(inert, want))
}

// removeStandIn deletes standInTable. The table exists after recreate, or if an earlier agent was killed during
// recreate.
func (t *Table) removeStandIn(ctx context.Context) error {
	if t.standInRemoved {
		return nil
	}
	standIn := t.newStandIn()
	_, err := standIn.sync(ctx, ruleset.Ruleset{})
	t.standInRemoved = err == nil
	return errors.Join(err, standIn.close())
}
