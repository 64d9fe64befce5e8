package why

import "github.com/kithnet/kith/agentapi"

// firewallHop returns the hop for the firewall of the node at which an outside client's connection arrives. It returns
// false if that node has none.
func (c *connectionPath) firewallHop(h agentResponses) (Station, bool) {
	checks := h.first().checksOfKind(agentapi.CheckNodeFirewall)
	if c.from.node != "" || len(checks) == 0 {
		return Station{}, false
	}
	node := h.requests[0].Node
	s := Station{Kind: Firewall, Node: node, Verdict: Passes, Says: node + ": " + checks[0].Detail, Checks: checks}
	if checks[0].Result == agentapi.CheckFailed {
		s.markStopped(s.Says)
	} else if checks[0].Result != agentapi.CheckPassed {
		s.markUnclear(s.Says)
	}
	if c.hasUnknownEntryNode() {
		s.addNote("the load balancer may choose another node, whose NodeFirewalls may differ")
	}
	return s, true
}

// hasUnknownEntryNode reports whether a load balancer may send the connection to any node. The path assumes the
// backend's node.
func (c *connectionPath) hasUnknownEntryNode() bool {
	return c.from.node == "" && c.service != nil && c.service.frontendType == viaExternalIP && !c.service.OuterNearOnly
}
