package exchange

import (
	"fmt"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
)

// Problems advises against Annotated in a large cluster. Only the writer reports this, so that it appears once.
func (e *Exchange) Problems(nodes int) []agentapi.Problem {
	if e.Mode != Annotated || nodes <= problems.MaxNodesWithoutDirectDigests || e.WriterName() != e.Node {
		return nil
	}
	return []agentapi.Problem{problems.WithDefaults(agentapi.Problem{
		Code:   agentapi.CodeDirectDigestsRecommended,
		Detail: fmt.Sprintf("policy.directDigests is false in a cluster of more than %d nodes", problems.MaxNodesWithoutDirectDigests),
	})}
}
