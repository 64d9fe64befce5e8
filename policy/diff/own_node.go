package diff

import (
	"slices"

	"github.com/kithnet/kith/policy"
)

// breaksAfterMove reports whether s comes from a pod's own node, and the change would deny it if the pod ran on
// another node. No policy applies to such a connection.
func (s *RecordedFlow) breaksAfterMove(evaluators [numVersions]*flowEvaluator) bool {
	if s.Source.QualifiedPodName() != "" || s.Destination.QualifiedPodName() == "" {
		return false
	}
	allowedElsewhere := func(e *flowEvaluator) bool {
		c, f := e.minimalCluster(s, flowGuess{domain: policy.Domain(s.Destination.Domain)})
		elsewhere := policy.Node{Name: "(another node)"}
		for i, n := range c.Nodes {
			elsewhere.PodCIDRs, c.Nodes[i].PodCIDRs = slices.Concat(elsewhere.PodCIDRs, n.PodCIDRs), nil
		}
		c.Nodes = append(c.Nodes, elsewhere)
		return policy.Decide(c, f).Allowed
	}
	isNode := s.Source.Owner != nil && s.Destination.Owner != nil
	return isNode && allowedElsewhere(evaluators[0]) && !allowedElsewhere(evaluators[1])
}
