package exchange

import "github.com/kithnet/kith/internal/problems"

// Mode selects how a report reaches the writer.
type Mode int

const (
	// Automatic is Direct in a large cluster, and Annotated in a small one.
	Automatic Mode = iota
	// Annotated stores the report in the Node's annotation.
	Annotated
	// Direct sends the report through the tunnel.
	Direct
)

// maxNodesToLeaveDirect is the size at which a shrinking cluster returns to annotations. It is well below the size at
// which a cluster leaves them, because each switch updates every Node.
const maxNodesToLeaveDirect = 40

// isDirect reports whether to send reports through the tunnel, given the annotation of each Node that has one. Between
// the two thresholds, most annotations show the current mode. The result thus depends only on the Nodes, so all agents
// agree, including one that has just started.
func (e *Exchange) isDirect(annotations map[string]string) bool {
	if e.Mode != Automatic {
		return e.Mode == Direct
	}
	switch nodes := max(e.ClusterSize(), len(annotations)); {
	case nodes > problems.MaxNodesWithoutDirectDigests:
		return true
	case nodes <= maxNodesToLeaveDirect:
		return false
	}
	markers := 0
	for _, annotation := range annotations {
		if isMarker(annotation) {
			markers++
		}
	}
	return 2*markers > len(annotations) // a dead agent's annotation keeps the earlier mode
}
