package transition

import (
	"maps"
	"strings"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

// visibleChanges records the kinds of change in an update that a packet in flight can observe.
type exposure struct {
	attachments bool            // a pod is attached or detached
	dispatch    bool            // a running pod is mapped to another entry chain
	identities  bool            // an IP gets an identity that changes its verdicts
	edits       map[object]bool // policy chains and their sets that are modified in place
}

func (e exposure) empty() bool {
	return !e.attachments && !e.dispatch && !e.identities && len(e.edits) == 0
}

func (e *exposure) edit(o object) {
	if e.edits == nil {
		e.edits = map[object]bool{}
	}
	e.edits[o] = true
}

func (e exposure) editsRules() bool {
	for o := range e.edits {
		if o.kind == chainKind {
			return true
		}
	}
	return false
}

func (e exposure) union(other exposure) exposure {
	all := exposure{e.attachments || other.attachments, e.dispatch || other.dispatch, e.identities || other.identities, map[object]bool{}}
	maps.Copy(all.edits, e.edits)
	maps.Copy(all.edits, other.edits)
	return all
}

// atomic reports whether a packet reads at most one of the changed objects in each direction. That single read then
// decides whether it sees the old or the new ruleset.
func (e exposure) atomic() bool {
	if len(e.edits) == 0 {
		return !e.dispatch || !e.identities
	}
	if e.attachments || e.dispatch || e.identities {
		return false
	}
	// A packet passes one Admin chain, and then one NetworkPolicy or Baseline chain.
	isAdmin, edited := map[bool]bool{}, map[string]object{}
	for o := range e.edits {
		tier, direction, _ := ruleset.DeciderOf(o.name)
		isAdmin[tier == policy.Admin] = true
		title := ruleset.ChainName(tier, direction, "")
		hash, _, _ := strings.Cut(strings.TrimPrefix(o.name, title), "_")
		o.name = strings.TrimSuffix(o.name, "_untracked") // a packet passes either a chain or its untracked variant
		if other, seen := edited[title+hash]; seen && other != o {
			return false
		}
		edited[title+hash] = o
	}
	return len(isAdmin) == 1
}

// mayFollow reports whether a packet that sees some of the earlier changes and some of e still gets the verdict of a
// ruleset that was in effect. A packet reads its entry chain before the identity, so one that sees a later entry chain
// also sees earlier identities.
func (e exposure) mayFollow(earlier exposure) bool {
	if !e.identities && len(e.edits)+len(earlier.edits) == 0 {
		return true
	}
	return e.empty() || e.union(earlier).atomic()
}
