package controller

import (
	"maps"
	"slices"

	"github.com/kithnet/kith/policy/egress"
)

// If a probe target is down, all gateways fail, and a switch would only reset the connections to other servers. The
// gateways notice such an outage and its end at different times, so a node holds on to its gateway for a while. No
// hold-down covers a slow API server, so the node also queries the gateways through the tunnel.
//
// The times count rounds of pings, so that they do not pass while this agent is stalled.
const (
	// holdDownRounds is how long another gateway's probes must be better before a node switches. It exceeds the six to
	// eight seconds for which a gateway fails after an outage that was too short for the other gateways to notice. A
	// gateway fails when it has reached no target of one IP family three times in a row.
	holdDownRounds = 10
	// responseRounds is how long a gateway's response overrides its annotation.
	responseRounds = 5
)

// failuresResponse is a gateway's response to Options.QueryFailures.
type failuresResponse struct {
	failures egress.Failures
	round    int // in which it arrived
}

// selectWithHoldDown is egress.Select, but postpones each switch whose only reason is the current gateway's failed
// probes. The caller holds c.mu.
func (c *Controller) selectWithHoldDown(objects []egress.EgressGateway, candidates map[string]egress.Candidate, previous map[string]string) map[string]string {
	selected := egress.Select(objects, candidates, previous)
	heldSince, kept := map[string]int{}, map[string]string{}
	for name, gateway := range candidates {
		if gateway.Failures == "" {
			continue
		}
		gateway.Failures = gateway.Failures.Without(egress.ProbeFailed)
		recovered := maps.Clone(candidates)
		recovered[name] = gateway
		ifRecovered := egress.Select(objects, recovered, previous)
		for _, o := range objects {
			leaves := c.selected[o.Name] == name && selected[o.Name] != name
			if !leaves || ifRecovered[o.Name] != name {
				continue
			}
			since, held := c.heldSince[o.Group]
			if !held {
				since = c.round
			}
			if c.round-since < holdDownRounds {
				heldSince[o.Group], kept[o.Group] = since, name
			}
		}
	}
	for _, o := range objects {
		if o.Accepted() && kept[o.Group] != "" {
			selected[o.Name] = kept[o.Group]
		}
	}
	c.heldSince = heldSince
	return selected
}

// advanceRound ends the hold-downs and responses whose time is up. The caller holds c.mu.
func (c *Controller) advanceRound() {
	c.round++
	for _, since := range c.heldSince {
		if c.round-since >= holdDownRounds {
			c.RequestReconcile()
		}
	}
	for name, response := range c.responses {
		if c.round-response.round > responseRounds {
			delete(c.responses, name)
			c.RequestReconcile()
		}
	}
}

// queryGateways asks the gateways of each object for their current failures, if one of them has reported failed probes.
// A response holds up to 45 failing objects. With more, a slow API server can cause a switch.
func (c *Controller) queryGateways(objects []egress.EgressGateway) {
	reported := map[string]egress.Failures{}
	for _, n := range listedNodes(objects, c.Nodes()) {
		reported[n.Name] = egress.Failures(n.EgressFailures)
	}
	c.mu.Lock()
	reported[c.Node] = c.failures()
	responses := maps.Clone(c.responses)
	c.mu.Unlock()
	gateways := map[string]bool{}
	for _, o := range objects {
		failed := func(node string) bool {
			return reported[node].Of(o) == egress.ProbeFailed || responses[node].failures.Of(o) == egress.ProbeFailed
		}
		if len(o.Nodes) > 1 && slices.ContainsFunc(o.Nodes, failed) {
			for _, node := range o.Nodes {
				gateways[node] = true
			}
		}
	}
	delete(gateways, c.Node)
	for node := range gateways {
		c.QueryFailures(node)
	}
}

// ReceiveFailures records a gateway's response to Options.QueryFailures. The caller must have authenticated the sender.
func (c *Controller) ReceiveFailures(gateway string, failures egress.Failures) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.liveness[gateway] == nil {
		return // no object lists the sender
	}
	before, known := c.responses[gateway]
	c.responses[gateway] = failuresResponse{failures, c.round}
	if !known || before.failures != failures {
		c.RequestReconcile()
	}
}
