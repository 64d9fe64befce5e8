package transition

import (
	"maps"
	"strings"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

// visibleChanges records the kinds of change in an update that a packet in flight can observe.
type visibleChanges struct {
	attachmentsChanged bool              // a pod is attached or detached
	entryChainsChanged bool              // a running pod is mapped to another entry chain
	identitiesChanged  bool              // an IP gets an identity that changes its verdicts
	editedObjects      map[objectID]bool // policy chains and their sets that are modified in place
}

func (e visibleChanges) empty() bool {
	return !e.attachmentsChanged && !e.entryChainsChanged && !e.identitiesChanged && len(e.editedObjects) == 0
}

func (e *visibleChanges) recordEdit(o objectID) {
	if e.editedObjects == nil {
		e.editedObjects = map[objectID]bool{}
	}
	e.editedObjects[o] = true
}

func (e visibleChanges) editsRules() bool {
	for o := range e.editedObjects {
		if o.kind == chainKind {
			return true
		}
	}
	return false
}

func (e visibleChanges) union(other visibleChanges) visibleChanges {
	all := visibleChanges{e.attachmentsChanged || other.attachmentsChanged, e.entryChainsChanged || other.entryChainsChanged, e.identitiesChanged || other.identitiesChanged, map[objectID]bool{}}
	maps.Copy(all.editedObjects, e.editedObjects)
	maps.Copy(all.editedObjects, other.editedObjects)
	return all
}

// atomic reports whether a packet reads at most one of the changed objects in each direction. That single read then
// decides whether it sees the old or the new ruleset.
func (e visibleChanges) atomic() bool {
	if len(e.editedObjects) == 0 {
		return !e.entryChainsChanged || !e.identitiesChanged
	}
	if e.attachmentsChanged || e.entryChainsChanged || e.identitiesChanged {
		return false
	}
	// A packet passes one Admin chain, and then one NetworkPolicy or Baseline chain.
	isAdmin, edited := map[bool]bool{}, map[string]objectID{}
	for o := range e.editedObjects {
		tier, direction, _ := ruleset.DeciderOf(o.name)
		isAdmin[tier == policy.Admin] = true
		prefix := ruleset.ChainName(tier, direction, "")
		hash, _, _ := strings.Cut(strings.TrimPrefix(o.name, prefix), "_")
		o.name = strings.TrimSuffix(o.name, "_untracked") // a packet passes either a chain or its untracked variant
		if other, seen := edited[prefix+hash]; seen && other != o {
			return false
		}
		edited[prefix+hash] = o
	}
	return len(isAdmin) == 1
}

// mayFollow reports whether a packet that sees some of the earlier changes and some of e still gets the verdict of a
// ruleset that was in effect. A packet reads its entry chain before the identity, so one that sees a later entry chain
// also sees earlier identities.
func (e visibleChanges) mayFollow(earlier visibleChanges) bool {
	if !e.identitiesChanged && len(e.editedObjects)+len(earlier.editedObjects) == 0 {
		return true
	}
	return e.empty() || e.union(earlier).atomic()
}
