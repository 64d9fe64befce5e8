package transition

import (
	"maps"
	"slices"

	"github.com/kithnet/kith/policy/ruleset"
)

// Step is one transaction of a plan. It may be split over several commits if it is too large for one, unless
// IsSwitch reports true.
type Step struct {
	// Drain makes the caller wait, before it writes the transaction, until all packets that are currently in a
	// netfilter hook have left it.
	Drain bool
	ruleset.Transaction
}

// IsSwitch reports whether tx only rewrites base chains. Such a transaction must be one commit, whatever its size.
// Otherwise a packet could pass the egress rules of one ruleset and the ingress rules of the other, and a crash would
// leave the table in that state.
func IsSwitch(tx ruleset.Transaction) bool {
	if len(tx.SetRules) == 0 || len(tx.AddSets)+len(tx.AddElements)+len(tx.DeleteElements) > 0 {
		return false
	}
	return !slices.ContainsFunc(tx.SetRules, func(c ruleset.Chain) bool { return c.Hook == nil })
}

// Epoch is the sequence number of an update planned by a Planner.
type Epoch uint64

// Planner plans the updates of one table. It assumes that the caller writes every step; after an error, the caller
// reads the table and creates a new Planner. It is not safe for concurrent use.
type Planner struct {
	fitsOneCommit func(ruleset.Transaction) bool
	table         tableMirror // the kernel's table, including retired objects
	retired       retiredObjects

	epoch            Epoch                    // sequence number of the latest update
	undrainedUpdates map[Epoch]visibleChanges // updates that a packet still in flight may overlap with, by epoch
}

// New returns a Planner for a table with the given contents. fits reports whether a transaction can be written in one
// commit.
func New(have ruleset.Ruleset, fits func(ruleset.Transaction) bool) *Planner {
	return &Planner{fitsOneCommit: fits, table: newTableMirror(have), retired: newRetiredObjects(), undrainedUpdates: map[Epoch]visibleChanges{}}
}

// Plan returns the steps that apply tx. The new ruleset is in effect after the last one.
func (p *Planner) Plan(tx ruleset.Transaction) []Step {
	if tx.Replace || len(p.table.Chains)+len(p.table.Sets) == 0 {
		return p.planCreation(tx)
	}
	var steps []Step
	u := p.splitIntoPhases(tx)
	if epoch, pending := p.Pending(); pending && (u.needsCopies || u.needsDrain) {
		steps = append(steps, Step{Drain: true, Transaction: p.Release(epoch)})
		u = p.splitIntoPhases(tx)
	}
	p.epoch++
	if u.needsCopies {
		abandoned, rest := p.splitAbandonedCopies(tx)
		return slices.Concat(steps, p.recordSteps(Step{Drain: !abandoned.Empty(), Transaction: abandoned}), p.planThroughCopies(rest))
	}
	return append(steps, p.planInPlace(u)...)
}

// Pending reports whether earlier updates left work that must wait for packets in flight. If so, the caller waits for
// them to drain, and then calls Release with the returned epoch.
func (p *Planner) Pending() (Epoch, bool) {
	return p.epoch, len(p.undrainedUpdates) > 0 || !p.retired.empty()
}

// Release records that all packets from before the update with the given epoch have left the netfilter hooks. It
// returns the transaction that deletes the objects which that update and earlier updates stopped using.
func (p *Planner) Release(drained Epoch) ruleset.Transaction {
	maps.DeleteFunc(p.undrainedUpdates, func(epoch Epoch, _ visibleChanges) bool { return epoch <= drained })
	tx := p.retired.takeUpTo(drained)
	p.table.apply(tx)
	return tx
}

func (p *Planner) planInPlace(u phasedUpdate) []Step {
	if !u.visible.empty() {
		p.undrainedUpdates[p.epoch] = u.visible
	}
	p.retired.revive(u.revived)
	p.retired.add(u.retire, p.epoch)
	// Drain between the two commits if the first adds identity mappings and the second changes rules. Otherwise a slow
	// packet could look up its identity before the first commit, and evaluate it against the rules after the second.
	drain := u.prepareAddsIdentities && u.visible.editsRules()
	return p.recordSteps(Step{Transaction: u.prepare}, Step{drain, u.activate})
}

// recordSteps applies steps to the mirror, and returns those that write something or drain.
func (p *Planner) recordSteps(steps ...Step) []Step {
	var planned []Step
	for _, s := range steps {
		if s.Drain || !s.Empty() {
			p.table.apply(s.Transaction)
			planned = append(planned, s)
		}
	}
	return planned
}

// planCreation plans a table that is new or must be replaced. If that takes more than one commit, the first one writes
// only the fixed chains and the address ranges, which let no pod traffic pass.
func (p *Planner) planCreation(tx ruleset.Transaction) []Step {
	p.epoch++
	p.table, p.retired = newTableMirror(ruleset.Ruleset{}), newRetiredObjects()
	if p.fitsOneCommit(tx) {
		return p.recordSteps(Step{Transaction: tx})
	}
	want := newTableMirror(ruleset.Ruleset{})
	want.apply(tx)
	closed := ruleset.Diff(ruleset.Ruleset{}, blockingSkeleton(want.Ruleset))
	closed.Replace = tx.Replace
	steps := p.recordSteps(Step{Transaction: closed})
	return append(steps, p.planThroughCopies(ruleset.Diff(p.table.Ruleset, want.Ruleset))...)
}

// blockingSkeleton returns a minimal version of r that blocks all pod traffic. Only the sets of address ranges keep
// their elements, so no pod's interface is unblocked, and chains and sets that become unreachable are left out.
func blockingSkeleton(r ruleset.Ruleset) ruleset.Ruleset {
	part := ruleset.Ruleset{Sets: maps.Clone(r.Sets), Chains: maps.Clone(r.Chains)}
	for name, set := range r.Sets {
		if !set.Interval || len(set.Key) > 1 {
			part.Sets[name] = &ruleset.Set{SetSpec: set.SetSpec}
		}
	}
	used := reachableObjects(part)
	maps.DeleteFunc(part.Sets, func(name string, _ *ruleset.Set) bool { return !used[objectID{setKind, name}] })
	maps.DeleteFunc(part.Chains, func(name string, _ *ruleset.Chain) bool { return !used[objectID{chainKind, name}] })
	return part
}
