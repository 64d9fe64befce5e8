package agent

import "github.com/kithnet/kith/policy"

// provideNodeLabels makes the Node watch keep the labels that policy p selects on, and passes them to the enforcer. It
// must run before the enforcer gets the policy, or a Deny rule would briefly match no node. A label key stays in use
// until the agent restarts. p may be nil.
func (pc *policyComponent) provideNodeLabels(p *policy.Policy) {
	if p == nil {
		return
	}
	// If the Nodes are not listed yet, awaitInitialSync propagates them later.
	if keys := nodeLabelKeys(*p); len(keys) > 0 && pc.nodeWatch.UseLabels(keys...) && pc.nodeWatch.HasSynced() {
		pc.propagateNodes()
	}
}

func nodeLabelKeys(p policy.Policy) (keys []string) {
	for _, peer := range p.AllPeers() {
		if peer.Nodes == nil {
			continue
		}
		requirements, _ := peer.Nodes.Requirements() // none if the selector matches nothing
		for _, requirement := range requirements {
			keys = append(keys, requirement.Key())
		}
	}
	return keys
}
