package controller

import (
	"context"

	"github.com/kithnet/kith/policy/conditions"
	"github.com/kithnet/kith/policy/conditions/writer"
	"github.com/kithnet/kith/policy/egress"
)

// Conditions returns what the writer of conditions needs for EgressGateways. set stores an object's status.
func (c *Controller) Conditions(set func(context.Context, egress.EgressGateway, egress.Status) error) writer.Kind {
	return writer.Kind{
		Name: "EgressGateway", Changed: c.StatusChanged.Subscribe(),
		HasObjects: func() bool { return len(c.state().Objects) > 0 },
		Updates: func(nodes []conditions.Node) (all []conditions.Update) {
			rules := c.state().Rules
			if _, known := c.Report(); !known {
				return nil
			}
			for i, status := range egress.Statuses(rules, c.cluster(nodes)) {
				o := rules.Objects[i]
				all = append(all, conditions.Update{UID: o.UID, Conditions: status.Conditions, Write: func(ctx context.Context) error { return set(ctx, o, status) }})
			}
			return all
		},
	}
}

// cluster combines nodes with the results of this node's pings, which detect a dead gateway sooner than gossip.
func (c *Controller) cluster(nodes []conditions.Node) egress.Cluster {
	c.mu.Lock()
	defer c.mu.Unlock()
	cluster := egress.Cluster{Paths: c.paths}
	for _, n := range nodes {
		if pings := c.liveness[n.Name]; pings != nil && pings.Health == egress.Down {
			n.Live = false
		}
		cluster.Nodes = append(cluster.Nodes, n)
	}
	return cluster
}
