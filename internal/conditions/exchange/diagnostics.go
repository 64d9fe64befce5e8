package exchange

import (
	"fmt"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/internal/problems"
)

// Diagnostics recommends Direct in a large cluster. Only the writer reports this, so that it appears once.
func (e *Exchange) Diagnostics(nodes int) []agentapi.Problem {
	if e.Direct || nodes <= problems.MaxNodesWithoutDirectDigests || e.Writer() != e.Node {
		return nil
	}
	return []agentapi.Problem{problems.WithDefaults(agentapi.Problem{
		Code:   agentapi.CodeDirectDigestsRecommended,
		Detail: fmt.Sprintf("policy.directDigests is off in a cluster of more than %d nodes", problems.MaxNodesWithoutDirectDigests),
	})}
}
