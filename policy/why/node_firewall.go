package why

import "github.com/kithnet/kith/internal/agentapi"

// entryIndex returns the index of the request to the node at which the connection arrives from outside the tunnel.
func (c *connectionPath) entryIndex() int {
	if c.from.node == "" {
		return 0
	}
	return 1
}

// firewallHop returns the hop for the firewall of the node at which the connection arrives. It returns false if that
// node has none, or knows the source as one of the cluster's addresses.
func (c *connectionPath) firewallHop(agents agentResponses) (Hop, bool) {
	checks := agents.byIndex(c.entryIndex()).checksOfKind(agentapi.CheckNodeFirewall)
	if len(checks) == 0 {
		return Hop{}, false
	}
	node := agents.requests[c.entryIndex()].Node
	hop := Hop{Kind: HopFirewall, Node: node, Verdict: Passes, Summary: node + ": " + checks[0].Detail, Checks: checks}
	switch {
	case c.hasUnknownEntryNode():
		hop.markUnclear("")
		hop.addNote("this holds if the load balancer chooses %s, and keeps the client's IP and the port", node)
	case checks[0].Result == agentapi.CheckFailed:
		hop.markBlocked(hop.Summary)
	case checks[0].Result != agentapi.CheckPassed:
		hop.markUnclear(hop.Summary)
	}
	if c.sentFrom.IsValid() && hop.Verdict != Passes {
		hop.addNote("%s sends from %s, and has not proved that address to %s", c.from.node, c.sentFrom, node)
	}
	return hop, true
}

// hasUnknownEntryNode reports whether a load balancer whose IP is on no single node receives the connection. The path
// assumes that it is passed unchanged to the backend's node.
func (c *connectionPath) hasUnknownEntryNode() bool {
	return c.from.node == "" && c.service != nil && c.service.frontendType == viaExternalIP && c.service.node == ""
}
