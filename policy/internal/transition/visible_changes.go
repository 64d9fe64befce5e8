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
	entryChainsChanged bool              // a running pod is switched to another entry chain, and so to other policies
	identitiesChanged  bool              // an IP gets an identity that changes its verdicts
	editedObjects      map[objectID]bool // policy chains and their sets that are modified in place
	gatewayPodsAdded   map[string]bool   // the keys that are added to the sets of EgressGateways
}

func (c visibleChanges) empty() bool {
	return !c.attachmentsChanged && !c.entryChainsChanged && !c.identitiesChanged && len(c.editedObjects)+len(c.gatewayPodsAdded) == 0
}

func (c *visibleChanges) recordEdit(o objectID) {
	if c.editedObjects == nil {
		c.editedObjects = map[objectID]bool{}
	}
	c.editedObjects[o] = true
}

func (c visibleChanges) editsRules() bool {
	for o := range c.editedObjects {
		if o.kind == chainKind {
			return true
		}
	}
	return false
}

func (c visibleChanges) union(other visibleChanges) visibleChanges {
	all := visibleChanges{
		attachmentsChanged: c.attachmentsChanged || other.attachmentsChanged,
		entryChainsChanged: c.entryChainsChanged || other.entryChainsChanged,
		identitiesChanged:  c.identitiesChanged || other.identitiesChanged,
		editedObjects:      map[objectID]bool{},
	}
	maps.Copy(all.editedObjects, c.editedObjects)
	maps.Copy(all.editedObjects, other.editedObjects)
	return all
}

// isAtomicForPackets reports whether a packet reads at most one of the changed objects in each direction. If so, that
// single read decides whether the packet sees the old or the new ruleset.
func (c visibleChanges) isAtomicForPackets() bool {
	if len(c.editedObjects) == 0 {
		return !c.entryChainsChanged || !c.identitiesChanged
	}
	if c.attachmentsChanged || c.entryChainsChanged || c.identitiesChanged {
		return false
	}
	// In each pass, a packet reads one Admin chain, and then one NetworkPolicy or Baseline chain. So the edits must all
	// be on the same one of these levels, and must touch at most one object per policy chain.
	type level struct{ isFirstPass, isAdmin bool }
	levels, edited := map[level]bool{}, map[string]objectID{}
	for o := range c.editedObjects {
		tier, direction, _ := ruleset.ParseChainName(o.name)
		prefix := ruleset.ChainName(tier, direction, "")
		hash, _, _ := strings.Cut(strings.TrimPrefix(o.name, prefix), "_")
		levels[level{strings.HasPrefix(hash, ruleset.FirstPassMarker), tier == policy.Admin}] = true
		// count a chain and its untracked variant as one: a packet passes only one of them
		o.name = strings.TrimSuffix(o.name, "_untracked")
		if other, seen := edited[prefix+hash]; seen && other != o {
			return false
		}
		edited[prefix+hash] = o
	}
	return len(levels) == 1
}

// isSafeAfter reports whether c can be applied while packets from before the earlier changes are still in flight: a
// packet that sees part of each must still get the verdict of a ruleset that was in effect. Switching only entry chains
// after identity changes is safe, because a packet reads its entry chain before the identity, so a packet that sees the
// new entry chain also sees the new identities.
func (c visibleChanges) isSafeAfter(earlier visibleChanges) bool {
	if !c.identitiesChanged && len(c.editedObjects)+len(earlier.editedObjects) == 0 {
		return true
	}
	return c.empty() || c.union(earlier).isAtomicForPackets()
}
