package controller

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy/egress"
)

// pingGateways pings every listed node through the tunnel, until ctx is canceled. The tunnel probes cannot replace the
// pings: they are slower, and stop while a gateway's agent restarts, although its kernel keeps forwarding.
func (c *Controller) pingGateways(ctx context.Context) error {
	changed := c.objectsChanged.Subscribe()
	for {
		objects, _ := c.ListEgressGateways()
		next := time.After(egress.PingInterval)
		var wake <-chan struct{}
		if len(objects) == 0 {
			c.recordPings(nil)
			next, wake = nil, changed
		} else if targets := c.pingTargets(objects); ctx.Err() == nil {
			c.queryGateways(objects)
			c.recordPings(c.pingAll(ctx, targets))
		}
		select {
		case <-ctx.Done():
			return nil
		case <-next:
		case <-wake:
		}
	}
}

// pingTargets returns a mesh IP of each listed node. The IP is invalid if that node shares no IP family with this one.
func (c *Controller) pingTargets(objects []egress.EgressGateway) map[string]netip.Addr {
	nodes, targets := c.Nodes(), map[string]netip.Addr{}
	own := c.podCIDRs(nodes)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.installed == nil {
		return nil // there is no tunnel yet
	}
	for _, n := range listedNodes(objects, nodes) {
		targets[n.Name] = netip.Addr{}
		for _, addr := range slices.Backward(overlay.MeshAddresses(n.PodCIDRs)) {
			if slices.ContainsFunc(own, func(p netip.Prefix) bool { return p.Addr().Is4() == addr.Is4() }) {
				targets[n.Name] = addr
			}
		}
	}
	delete(targets, c.Node)
	return targets
}

func (c *Controller) pingAll(ctx context.Context, targets map[string]netip.Addr) map[string]egress.Observation {
	ctx, cancel := context.WithTimeout(ctx, egress.PingInterval)
	defer cancel()
	var mu sync.Mutex
	var pings sync.WaitGroup
	all := map[string]egress.Observation{}
	for node, addr := range targets {
		pings.Go(func() {
			answered := addr.IsValid() && c.Ping(ctx, addr) == nil
			mu.Lock()
			defer mu.Unlock()
			all[node] = egress.Observation{PingAnswered: answered}
		})
	}
	pings.Wait()
	for _, p := range c.Probes() {
		if o, pinged := all[p.Node]; pinged {
			if o.ProbesAnswered = p.RoundTrip > 0 && p.UnresponsiveSince.IsZero(); !p.UnresponsiveSince.IsZero() {
				o.ProbesUnansweredFor = time.Since(p.UnresponsiveSince)
			}
			all[p.Node] = o
		}
	}
	return all
}

func (c *Controller) recordPings(all map[string]egress.Observation) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.advanceRound()
	maps.DeleteFunc(c.liveness, func(node string, _ *egress.Liveness) bool { _, pinged := all[node]; return !pinged })
	changed := false
	for node, o := range all {
		if c.liveness[node] == nil {
			c.liveness[node] = &egress.Liveness{}
		}
		l := c.liveness[node]
		before := l.Health
		l.Observe(o)
		changed = changed || l.Health != before
	}
	if changed {
		c.RequestReconcile()
	}
}
