package sim

import (
	"fmt"
	"slices"

	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/ruleset"
)

// view is the table as one packet sees it if commits happen while it is in a netfilter hook. The packet starts in
// generation From, and continues in generation To from one of its reads on. As in the kernel:
//
//   - Each lookup sees the current elements.
//   - Each chain has two sets of rules, one for even and one for odd generations. The packet selects one when it enters
//     a base chain (nft_do_chain), so a chain that did not exist in that generation is empty.
//   - A deleted set is empty. The kernel does this only to verdict maps, but does not promise more.
//   - New elements of an interval set may become visible after the commit's other changes (nft_set_commit_update).
//   - A lookup may miss a map element that is being replaced. Linux 6.17 fixed this.
type view struct {
	From, To int
	// MissedElement reports that a lookup missed an element that was being replaced.
	MissedElement bool

	history         *history
	switchReadIndex int  // index of the first read that sees generation To, or -1 if the packet stays in From
	intervalSetsLag bool // interval sets do not show the elements that generation To added yet

	readCount                int
	baseChainEntryGeneration int           // generation at the time the packet entered the current base chain
	baseChainEntryRead       int           // index of the read at which the packet entered the current base chain
	switchPoints             []switchPoint // reads whose result would be different in generation To
	switchObjectName         string        // name of the chain or set that is read at switchReadIndex
}

// switchPoint is a read of the table at which a simulated packet can start to see a later generation.
type switchPoint struct {
	readIndex            int
	readsReplacedElement bool // the read looks up an element that the last commit replaces
}

// history is a sequence of consecutive generations of a table. The writer did not wait for packets in flight between
// them, so one packet may see several.
type history struct {
	generations         []ruleset.Ruleset
	baseChains          [][]ruleset.ChainSpec
	changesIntervalSets []bool
}

// newHistory returns the history of the given generations. Sets and chains that did not change should be shared between
// them.
func newHistory(generations []ruleset.Ruleset) *history {
	h := &history{generations: generations, changesIntervalSets: make([]bool, len(generations))}
	for i, r := range generations {
		h.baseChains = append(h.baseChains, compiletest.MemoryTable(r).BaseChains())
		for name, set := range r.Sets {
			h.changesIntervalSets[i] = h.changesIntervalSets[i] || i > 0 && set.Interval && set != generations[i-1].Sets[name]
		}
	}
	return h
}

// eachView calls walk with each distinct view that one packet can have, and stops at the first error. walk must
// simulate the same packet each time. Only one generation switch per packet is modeled.
func (h *history) eachView(simulate func(*view) error) error {
	for to := range h.generations {
		for from := range to + 1 {
			undisturbed := &view{From: from, To: to, history: h, switchReadIndex: -1}
			if err := simulate(undisturbed); err != nil {
				return err
			}
			for _, v := range undisturbed.variants() {
				v.To, v.history = to, h
				if err := simulate(&v); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// variants returns the views in which the packet switches generations at one of the points that v recorded. v must have
// been used to simulate a packet that stayed in one generation.
func (v *view) variants() []view {
	var views []view
	late := v.history.changesIntervalSets[v.To]
	if late && v.From == v.To {
		views = append(views, view{From: v.To - 1, switchReadIndex: 0, intervalSetsLag: true})
	}
	for _, c := range v.switchPoints {
		views = append(views, view{From: v.From, switchReadIndex: c.readIndex})
		if late {
			views = append(views, view{From: v.From, switchReadIndex: c.readIndex, intervalSetsLag: true})
		}
		if c.readsReplacedElement {
			views = append(views, view{From: v.From, switchReadIndex: c.readIndex, MissedElement: true})
		}
	}
	return views
}

// String describes the view. It is complete only after a packet has been simulated in the view.
func (v *view) String() string {
	if v.switchReadIndex < 0 {
		return fmt.Sprintf("generation %d", v.From)
	}
	return fmt.Sprintf("generation %d, then %d from %s on (late intervals: %t, missed element: %t)", v.From, v.To, v.switchObjectName, v.intervalSetsLag, v.MissedElement)
}

// countRead counts a read of the named object, and returns the generation in which it happens.
func (v *view) countRead(name string) int {
	if v.readCount == v.switchReadIndex {
		v.switchObjectName = name
	}
	if v.readCount++; v.switchReadIndex < 0 || v.readCount <= v.switchReadIndex {
		return v.From
	}
	return v.To
}

// addSwitchPoint records that the result of the latest read depends on the generation. It also records the entry into
// the current base chain as a switch point, because a packet that switches before that entry sees different rules.
func (v *view) addSwitchPoint(c switchPoint) {
	c.readIndex = v.readCount - 1
	if last := len(v.switchPoints) - 1; c.readIndex != v.baseChainEntryRead && (last < 0 || v.switchPoints[last].readIndex < v.baseChainEntryRead) {
		v.switchPoints = append(v.switchPoints, switchPoint{readIndex: v.baseChainEntryRead})
	}
	v.switchPoints = append(v.switchPoints, c)
}

// BaseChains returns the base chains of the current generation.
func (v *view) BaseChains() []ruleset.ChainSpec {
	return slices.Clone(v.history.baseChains[v.countRead("a hook")])
}

// Rules returns the rules that the packet finds in a chain.
func (v *view) Rules(name string) ([]ruleset.Rule, error) {
	now := v.countRead(name)
	first, last := v.history.generations[v.From].Chains[name], v.history.generations[v.To].Chains[name]
	isBase := first != nil && first.Hook != nil || last != nil && last.Hook != nil
	if isBase {
		v.baseChainEntryGeneration, v.baseChainEntryRead = now, v.readCount-1
	}
	if v.switchReadIndex < 0 && first != last {
		v.addSwitchPoint(switchPoint{})
	}
	if chain := v.history.generations[now-(now-v.baseChainEntryGeneration)%2].Chains[name]; chain != nil {
		return chain.Rules, nil
	}
	return nil, nil
}

// Set returns the spec of the named set, or false if the set exists in none of the generations that the packet may see.
func (v *view) Set(name string) (ruleset.SetSpec, bool) {
	for _, r := range v.history.generations[v.From : v.To+1] {
		if spec, ok := compiletest.MemoryTable(r).Set(name); ok {
			return spec, true
		}
	}
	return ruleset.SetSpec{}, false
}

// Lookup looks a key up in the current generation.
func (v *view) Lookup(set ruleset.SetSpec, key string) (ruleset.Value, bool, error) {
	now := v.countRead(set.Name)
	value, found := v.findIn(now, set, key)
	switch {
	case v.switchReadIndex < 0 && v.From != v.To:
		last, inLast := v.findIn(v.To, set, key)
		previous, inPrevious := v.findIn(v.To-1, set, key)
		if last != value || inLast != found {
			v.addSwitchPoint(switchPoint{readsReplacedElement: inLast && inPrevious && last != previous})
		}
	case v.MissedElement && v.readCount-1 == v.switchReadIndex:
		return ruleset.Value{}, false, nil
	case v.intervalSetsLag && set.Interval && now == v.To:
		if _, before := v.findIn(now-1, set, key); !before {
			return ruleset.Value{}, false, nil
		}
	}
	return value, found, nil
}

func (v *view) findIn(generation int, set ruleset.SetSpec, key string) (ruleset.Value, bool) {
	r := compiletest.MemoryTable(v.history.generations[generation])
	if r.Sets[set.Name] == nil {
		return ruleset.Value{}, false
	}
	value, found, _ := r.Lookup(set, key) // compiletest.MemoryTable.Lookup never fails
	return value, found
}

// IsFull always returns false, because a view does not model full sets.
func (v *view) IsFull(string) bool { return false }
