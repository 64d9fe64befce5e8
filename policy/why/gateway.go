package why

import (
	"fmt"

	"github.com/kithnet/kith/internal/agentapi"
)

// GatewayAsk returns the request for the egress gateway that the source's node has named in its response, if that is
// another node. The gateway's response belongs in the field Gateway of answers[0].
func (j Journey) GatewayAsk(answers []Answer) (Ask, bool) {
	if j.path == nil || len(answers) == 0 {
		return Ask{}, false
	}
	use := j.path.gatewayUse(answers[0])
	if use == nil || use.Failure != "" || use.Node == j.path.from.node {
		return Ask{}, false
	}
	return Ask{use.Node, toAgentFlow(j.path.egressFlow)}, true
}

// gatewayUse returns the egress gateway in the response of the source's node, or nil.
func (c *connectionPath) gatewayUse(source Answer) *agentapi.GatewayUse {
	if c.from.node == "" || source.Passage == nil {
		return nil
	}
	return source.Passage.EgressGateway
}

// gatewayHop returns the hop for an egress gateway, and how the connection uses that gateway. The gateway's own
// response takes precedence over that of the source's node.
func (c *connectionPath) gatewayHop(h agentResponses) (Station, agentapi.GatewayUse) {
	source := h.first()
	use := *c.gatewayUse(source)
	s := Station{Kind: Gateway, Node: c.from.node, Verdict: Passes}
	if use.Failure == "" {
		s.applyChecks(source, agentapi.CheckGateway, agentapi.CheckTunnel)
	}
	if at := source.Gateway; at != nil {
		s.Node = use.Node
		switch {
		case at.Passage == nil:
			h.markIfUnverified(&s, *at)
		case c.to.node == use.Node: // the gateway delivers the packet to itself
		case at.Passage.EgressGateway == nil:
			use.Failure = fmt.Sprintf("gateway %s does not know that the pod is selected; check and upgrade its agent", use.Node)
		default:
			if use = *at.Passage.EgressGateway; use.Failure == "" {
				s.applyChecks(*at, agentapi.CheckGateway, agentapi.CheckNAT, agentapi.CheckRoute, agentapi.CheckFirewall, agentapi.CheckConntrack)
			}
		}
	}
	s.Says = fmt.Sprintf("EgressGateway %s: leaves through %s, and the destination sees %s", use.Name, use.Node, use.Source)
	if c.to.node == use.Node {
		s.Says = fmt.Sprintf("EgressGateway %s: goes to its gateway %s", use.Name, use.Node)
	}
	if source.isDivertedInSourcePod() {
		s.Says = fmt.Sprintf("EgressGateway %s may be bypassed: it covers only what leaves the pod through Kith's interface", use.Name)
	}
	if warning := source.Passage.EgressGateway.Warning; warning != "" {
		s.markUnclear(s.addNote("%s", warning))
	}
	if c.to.node != "" {
		s.markDiverted(s.addNote("%s is a secondary address of %s, and the path from the gateway to it was not checked", c.to.address, c.to.node))
	}
	if use.Failure != "" {
		use = agentapi.GatewayUse{Name: use.Name, Node: use.Node, Failure: use.Failure}
		s.Says = fmt.Sprintf("EgressGateway %s: %s", use.Name, use.Failure)
		s.markStopped(s.Says)
	}
	return s, use
}
