package why

import (
	"fmt"

	"github.com/kithnet/kith/internal/agentapi"
)

// GatewayRequest returns the request for the egress gateway that the source's node has named in its response, if that
// is another node. The gateway's response belongs in the field Gateway of responses[0].
func (trace Trace) GatewayRequest(responses []Response) (Request, bool) {
	if trace.path == nil || len(responses) == 0 {
		return Request{}, false
	}
	use := trace.path.gatewayUse(responses[0])
	if use == nil || use.Failure != "" || use.Node == trace.path.from.node {
		return Request{}, false
	}
	return Request{use.Node, toAgentFlow(trace.path.egressFlow)}, true
}

// gatewayUse returns the egress gateway in the response of the source's node, or nil.
func (c *connectionPath) gatewayUse(source Response) *agentapi.EgressPath {
	if c.from.node == "" || source.NodeTrace == nil {
		return nil
	}
	return source.NodeTrace.EgressGateway
}

// gatewayHop returns the hop for an egress gateway, and how the connection uses that gateway. The gateway's own
// response takes precedence over that of the source's node.
func (c *connectionPath) gatewayHop(agents agentResponses) (Hop, agentapi.EgressPath) {
	source := agents.first()
	use := *c.gatewayUse(source)
	hop := Hop{Kind: HopGateway, Node: c.from.node, Verdict: Passes}
	if use.Failure == "" {
		hop.applyChecks(source, agentapi.CheckGateway, agentapi.CheckTunnel)
	}
	if at := source.Gateway; at != nil {
		hop.Node = use.Node
		switch {
		case at.NodeTrace == nil:
			agents.markIfUnverified(&hop, *at)
		case c.to.node == use.Node: // the gateway delivers the packet to itself
		case at.NodeTrace.EgressGateway == nil:
			use.Failure = fmt.Sprintf("gateway %s does not know that the pod is selected; check and upgrade its agent", use.Node)
		default:
			if use = *at.NodeTrace.EgressGateway; use.Failure == "" {
				hop.applyChecks(*at, agentapi.CheckGateway, agentapi.CheckNAT, agentapi.CheckRoute, agentapi.CheckFirewall, agentapi.CheckConntrack)
			}
		}
	}
	hop.Summary = fmt.Sprintf("EgressGateway %s: leaves through %s, and the destination sees %s", use.Name, use.Node, use.Source)
	if c.to.node == use.Node {
		hop.Summary = fmt.Sprintf("EgressGateway %s: goes to its gateway %s", use.Name, use.Node)
	}
	if source.isDivertedInSourcePod() {
		hop.Summary = fmt.Sprintf("EgressGateway %s may be bypassed: it covers only what leaves the pod through Kith's interface", use.Name)
	}
	if warning := source.NodeTrace.EgressGateway.Warning; warning != "" {
		hop.markUnclear(hop.addNote("%s", warning))
	}
	if c.to.node != "" {
		hop.markDiverted(hop.addNote("%s is a secondary address of %s, and the path from the gateway to it was not checked", c.to.address, c.to.node))
	}
	if use.Failure != "" {
		use = agentapi.EgressPath{Name: use.Name, Node: use.Node, Failure: use.Failure}
		hop.Summary = fmt.Sprintf("EgressGateway %s: %s", use.Name, use.Failure)
		hop.markBlocked(hop.Summary)
	}
	return hop, use
}
