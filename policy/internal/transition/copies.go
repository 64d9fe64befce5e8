package transition

import (
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/kithnet/kith/policy/ruleset"
)

// copyMarker, followed by a number, is the name suffix of a temporary copy of a chain or set.
const copyMarker = "_copy"

// OriginalName returns the name of the chain or set of which name is a temporary copy. It returns other names
// unchanged.
func OriginalName(name string) string {
	if original, isCopy := strings.CutSuffix(strings.TrimRight(name, "0123456789"), copyMarker); isCopy {
		return original
	}
	return name
}

// copyPlan holds the transactions of an update that builds temporary copies of the affected chains and sets, and sends
// packets through the copies while it changes the originals. The transactions are listed in the order in which they are
// written.
type copyPlan struct {
	prepare           ruleset.Transaction // creates the copies, and new objects that need no copy
	switchToCopies    ruleset.Transaction // points the base chains at the copies
	updateOriginals   ruleset.Transaction
	switchToOriginals ruleset.Transaction // points the base chains back at the originals
	deleteCopies      ruleset.Transaction

	affected   map[objectID]bool // objects that change or refer to a changed object
	copySuffix string
}

// planThroughCopies plans tx as a copyPlan, in which the only change that a packet can observe is the switch of the
// base chains' rules. The caller must first have deleted all retired objects, with Release.
func (p *Planner) planThroughCopies(tx ruleset.Transaction) []Step {
	c := copyPlan{copySuffix: p.unusedCopySuffix()}
	// Suspend the fast path first, which changes no verdict. Every policy chain refers indirectly to a fast path chain,
	// so changing those chains later would require copying all policy chains.
	c.prepare.SetRules, tx.SetRules = partition(tx.SetRules, p.suspendsFastPath)
	c.switchToCopies.DeleteChains, c.updateOriginals.DeleteChains = partition(tx.DeleteChains, p.table.isBaseChain)
	changed := p.changedObjects(tx)
	p.table.apply(c.prepare)
	p.table.apply(tx)
	c.affected = withDependents(p.table.Ruleset, changed)
	c.assignChangesToSteps(tx, p.table)
	for _, name := range slices.Sorted(maps.Keys(p.table.Sets)) {
		if c.affected[objectID{setKind, name}] {
			c.copySet(p.table.Sets[name])
		}
	}
	for _, name := range slices.Sorted(maps.Keys(p.table.Chains)) {
		if c.affected[objectID{chainKind, name}] {
			c.copyChain(p.table.Chains[name])
		}
	}
	// Point the base chains back at the originals in a separate commit, because the kernel makes new elements of an
	// interval set visible later than new rules of the same commit.
	steps := []Step{{Transaction: c.prepare}, {Transaction: c.switchToCopies}, {true, c.updateOriginals}, {Transaction: c.switchToOriginals}, {true, c.deleteCopies}}
	return slices.DeleteFunc(steps, func(s Step) bool { return s.Empty() && !s.Drain })
}

// splitAbandonedCopies splits tx into the deletion of unused copies that a failed update left behind, and the rest. The
// abandoned copies must be deleted first, or each retry of a failing update would add more of them.
func (p *Planner) splitAbandonedCopies(tx ruleset.Transaction) (abandoned, rest ruleset.Transaction) {
	used := reachableObjects(p.table.Ruleset)
	isAbandoned := func(kind objectKind) func(string) bool {
		return func(name string) bool { return OriginalName(name) != name && !used[objectID{kind, name}] }
	}
	abandoned.DeleteChains, tx.DeleteChains = partition(tx.DeleteChains, isAbandoned(chainKind))
	abandoned.DeleteSets, tx.DeleteSets = partition(tx.DeleteSets, isAbandoned(setKind))
	return abandoned, tx
}

// suspendsFastPath reports whether writing chain c turns off the fast path, which lets packets of already allowed
// connections skip policy evaluation. That is the case if c has no rules and is one of the fast path's regular
// (non-base) chains, which set or match the conntrack mark.
func (p *Planner) suspendsFastPath(c ruleset.Chain) bool {
	return len(c.Rules) == 0 && isFastPathChain(c.Name) && !p.table.isBaseChain(c.Name)
}

// changedObjects returns the existing objects that tx modifies, and the base chains that it creates.
func (p *Planner) changedObjects(tx ruleset.Transaction) []objectID {
	var changed []objectID
	for _, elements := range [][]ruleset.ElementChange{tx.DeleteElements, tx.AddElements} {
		for i, e := range elements {
			if p.table.Sets[e.Set] != nil && (i == 0 || elements[i-1].Set != e.Set) {
				changed = append(changed, objectID{setKind, e.Set})
			}
		}
	}
	for _, chain := range tx.SetRules {
		if p.table.Chains[chain.Name] != nil {
			changed = append(changed, objectID{chainKind, chain.Name})
		}
	}
	for _, spec := range tx.AddChains {
		if spec.Hook != nil {
			changed = append(changed, objectID{chainKind, spec.Name})
		}
	}
	return changed
}

// assignChangesToSteps assigns each change of tx to a step of the plan. New objects that refer to no changed object
// need no copy: they are created in the first step, and the copies refer to them directly.
func (c *copyPlan) assignChangesToSteps(tx ruleset.Transaction, table tableMirror) {
	stepOf := func(o objectID) *ruleset.Transaction {
		switch {
		case o.kind == chainKind && table.isBaseChain(o.name):
			return &c.switchToCopies
		case c.affected[o]:
			return &c.updateOriginals
		}
		return &c.prepare
	}
	for _, spec := range tx.AddSets {
		step := stepOf(objectID{setKind, spec.Name})
		step.AddSets = append(step.AddSets, spec)
	}
	for _, spec := range tx.AddChains {
		step := stepOf(objectID{chainKind, spec.Name})
		step.AddChains = append(step.AddChains, spec)
	}
	for _, e := range tx.AddElements {
		step := stepOf(objectID{setKind, e.Set})
		step.AddElements = append(step.AddElements, e)
	}
	for _, chain := range tx.SetRules {
		if !table.isBaseChain(chain.Name) {
			step := stepOf(objectID{chainKind, chain.Name})
			step.SetRules = append(step.SetRules, chain)
		}
	}
	c.updateOriginals.DeleteElements, c.updateOriginals.DeleteSets = tx.DeleteElements, tx.DeleteSets
}

// redirectedName returns the name under which packets use an object while the base chains point at the copies.
func (c *copyPlan) redirectedName(o objectID) string {
	if c.affected[o] {
		return o.name + c.copySuffix
	}
	return o.name
}

func (c *copyPlan) copySet(set *ruleset.Set) {
	spec := set.SetSpec
	spec.Name += c.copySuffix
	c.prepare.AddSets = append(c.prepare.AddSets, spec)
	for key, value := range set.Elements {
		value.Verdict.Chain = c.redirectedName(objectID{chainKind, value.Verdict.Chain})
		c.prepare.AddElements = append(c.prepare.AddElements, ruleset.ElementChange{Set: spec.Name, Key: key, Value: value})
	}
	c.deleteCopies.DeleteSets = append(c.deleteCopies.DeleteSets, spec.Name)
}

func (c *copyPlan) copyChain(chain *ruleset.Chain) {
	redirected := ruleset.Chain{ChainSpec: chain.ChainSpec, Rules: redirectRules(chain.Rules, c.redirectedName)}
	if chain.Hook != nil {
		c.switchToCopies.SetRules = append(c.switchToCopies.SetRules, redirected)
		c.switchToOriginals.SetRules = append(c.switchToOriginals.SetRules, *chain)
		return
	}
	redirected.Name += c.copySuffix
	c.prepare.AddChains = append(c.prepare.AddChains, redirected.ChainSpec)
	c.prepare.SetRules = append(c.prepare.SetRules, redirected)
	c.deleteCopies.DeleteChains = append(c.deleteCopies.DeleteChains, redirected.Name)
}

// unusedCopySuffix returns a copy suffix that no name in the table ends with. The first suffix may be taken, because an
// interrupted update can leave its copies in use.
func (p *Planner) unusedCopySuffix() string {
	names := slices.AppendSeq(slices.Collect(maps.Keys(p.table.Chains)), maps.Keys(p.table.Sets))
	for n := 0; ; n++ {
		suffix := copyMarker + strconv.Itoa(n)
		if !slices.ContainsFunc(names, func(name string) bool { return strings.HasSuffix(name, suffix) }) {
			return suffix
		}
	}
}

// partition returns the items that satisfy match, and the remaining ones.
func partition[T any](items []T, match func(T) bool) (matching, rest []T) {
	for _, item := range items {
		if match(item) {
			matching = append(matching, item)
		} else {
			rest = append(rest, item)
		}
	}
	return matching, rest
}
