package sim

import (
	"fmt"
	"slices"

	"github.com/kithnet/kith/policy/ruleset"
)

// View is the table as one packet sees it if commits happen while it is in a netfilter hook. The packet starts in
// generation From, and continues in generation To from one of its reads on. As in the kernel:
//
//   - Each lookup sees the current elements.
//   - Each chain has two sets of rules, one for even and one for odd generations. The packet selects one when it enters
//     a base chain (nft_do_chain), so a chain that did not exist in that generation is empty.
//   - A deleted set is empty. The kernel does this only to verdict maps, but does not promise more.
//   - New elements of an interval set may become visible after the commit's other changes (nft_set_commit_update).
//   - A lookup may miss a map element that is being replaced. Linux 6.17 fixed this.
type View struct {
	From, To int
	// MissedElement reports that a lookup missed an element that was being replaced.
	MissedElement bool

	history       *History
	cut           int  // the index of the first read in generation To, or -1
	lateIntervals bool // the interval sets lack the elements that generation To added

	reads   int
	entered int       // the generation in which the packet entered the current base chain
	entry   int       // the read at which it did so
	cuts    []viewCut // the reads that would have had another result in generation To
	where   string    // name of the object read at switchAt
}

// switchPoint is a read of the table at which a packet can move to a later generation.
type viewCut struct {
	read     int
	replaced bool // the read looks up an element that the last commit replaces
}

// History is a sequence of consecutive generations of a table, between which the packets in flight were not drained.
type History struct {
	generations   []ruleset.Ruleset
	bases         [][]ruleset.ChainSpec
	addsIntervals []bool
}

// NewHistory returns the History of the given generations. Sets and chains that did not change should be shared between
// them.
func NewHistory(generations []ruleset.Ruleset) *History {
	h := &History{generations: generations, addsIntervals: make([]bool, len(generations))}
	for i, r := range generations {
		h.bases = append(h.bases, Whole(r).Bases())
		for name, set := range r.Sets {
			h.addsIntervals[i] = h.addsIntervals[i] || i > 0 && set.Interval && set != generations[i-1].Sets[name]
		}
	}
	return h
}

// EachView calls walk with each distinct View that one packet can have, and stops at the first error. walk must take
// the same packet through the View each time. A packet that is delayed across commits more than once is not modeled.
func (h *History) EachView(walk func(*View) error) error {
	for to := range h.generations {
		for from := range to + 1 {
			undisturbed := &View{From: from, To: to, history: h, cut: -1}
			if err := walk(undisturbed); err != nil {
				return err
			}
			for _, v := range undisturbed.variants() {
				v.To, v.history = to, h
				if err := walk(&v); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// variants returns the views that differ from v, which must be that of a packet that stayed in one generation.
func (v *View) variants() []View {
	var views []View
	late := v.history.addsIntervals[v.To]
	if late && v.From == v.To {
		views = append(views, View{From: v.To - 1, cut: 0, lateIntervals: true})
	}
	for _, c := range v.cuts {
		views = append(views, View{From: v.From, cut: c.read})
		if late {
			views = append(views, View{From: v.From, cut: c.read, lateIntervals: true})
		}
		if c.replaced {
			views = append(views, View{From: v.From, cut: c.read, MissedElement: true})
		}
	}
	return views
}

// String describes the view after a walk.
func (v *View) String() string {
	if v.cut < 0 {
		return fmt.Sprintf("generation %d", v.From)
	}
	return fmt.Sprintf("generation %d, then %d from %s on (late intervals: %t, missed element: %t)", v.From, v.To, v.where, v.lateIntervals, v.MissedElement)
}

// countRead counts a read of the named object, and returns the generation in which it happens.
func (v *View) read(name string) int {
	if v.reads == v.cut {
		v.where = name
	}
	if v.reads++; v.cut < 0 || v.reads <= v.cut {
		return v.From
	}
	return v.To
}

// addSwitchPoint records the latest read as one whose result depends on the generation. A packet that moves to the
// later generation before it enters the base chain has other rules, so that is a distinct view.
func (v *View) noteCut(c viewCut) {
	c.read = v.reads - 1
	if last := len(v.cuts) - 1; c.read != v.entry && (last < 0 || v.cuts[last].read < v.entry) {
		v.cuts = append(v.cuts, viewCut{read: v.entry})
	}
	v.cuts = append(v.cuts, c)
}

// Bases returns the base chains of the current generation.
func (v *View) Bases() []ruleset.ChainSpec { return slices.Clone(v.history.bases[v.read("a hook")]) }

// Rules returns the rules that the packet finds in a chain.
func (v *View) Rules(name string) ([]ruleset.Rule, error) {
	now := v.read(name)
	first, last := v.history.generations[v.From].Chains[name], v.history.generations[v.To].Chains[name]
	isBase := first != nil && first.Hook != nil || last != nil && last.Hook != nil
	if isBase {
		v.entered, v.entry = now, v.reads-1
	}
	if v.cut < 0 && first != last {
		v.noteCut(viewCut{})
	}
	if chain := v.history.generations[now-(now-v.entered)%2].Chains[name]; chain != nil {
		return chain.Rules, nil
	}
	return nil, nil
}

// Set returns the specification of a set that exists in any generation that the packet may see.
func (v *View) Set(name string) (ruleset.SetSpec, bool) {
	for _, r := range v.history.generations[v.From : v.To+1] {
		if spec, ok := Whole(r).Set(name); ok {
			return spec, true
		}
	}
	return ruleset.SetSpec{}, false
}

// Find looks a key up in the current generation.
func (v *View) Find(set ruleset.SetSpec, key string) (ruleset.Value, bool, error) {
	now := v.read(set.Name)
	value, found := v.findIn(now, set, key)
	switch {
	case v.cut < 0 && v.From != v.To:
		last, inLast := v.findIn(v.To, set, key)
		previous, inPrevious := v.findIn(v.To-1, set, key)
		if last != value || inLast != found {
			v.noteCut(viewCut{replaced: inLast && inPrevious && last != previous})
		}
	case v.MissedElement && v.reads-1 == v.cut:
		return ruleset.Value{}, false, nil
	case v.lateIntervals && set.Interval && now == v.To:
		if _, before := v.findIn(now-1, set, key); !before {
			return ruleset.Value{}, false, nil
		}
	}
	return value, found, nil
}

func (v *View) findIn(generation int, set ruleset.SetSpec, key string) (ruleset.Value, bool) {
	r := Whole(v.history.generations[generation])
	if r.Sets[set.Name] == nil {
		return ruleset.Value{}, false
	}
	value, found, _ := r.Find(set, key) // Whole.Find never fails
	return value, found
}

// Full always returns false, because a View does not model full sets.
func (v *View) Full(string) bool { return false }
