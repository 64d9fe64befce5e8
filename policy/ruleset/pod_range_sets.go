package ruleset

// The dynamic sets of the pod range's guard. A ruleset has each only while a rule uses it.
const (
	// SetNodeWatchTimer has one element with a timeout, which the agent renews while it would notice a new Node.
	SetNodeWatchTimer = "nodelease"
	// SetUnknown4 and SetUnknown6 record the destinations in the pod range for which packets were dropped.
	SetUnknown4 = "unknown4"
	SetUnknown6 = "unknown6"
)

// NodeWatchTimer returns the element of SetNodeWatchTimer. Its key is the packet priority zero.
func NodeWatchTimer() ElementChange {
	return ElementChange{Set: SetNodeWatchTimer, Key: ExactKey(NumberPart(0))}
}

// PodRangeSets returns the sets of the pod range's guard.
func PodRangeSets() []SetSpec {
	return []SetSpec{
		{Name: SetNodeWatchTimer, Key: []Type{TypeClassID}, Dynamic: true},
		{Name: SetUnknown4, Key: []Type{TypeIPv4Addr}, Dynamic: true},
		{Name: SetUnknown6, Key: []Type{TypeIPv6Addr}, Dynamic: true},
	}
}
