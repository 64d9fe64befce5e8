package controller

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/internal/egress"
	"github.com/kithnet/kith/overlay"
)

// Each check dumps the conntrack table, so it is followed by a pause of checkPauseFactor times its duration, and at
// least minCheckPause.
const (
	minCheckPause    = 500 * time.Millisecond
	checkPauseFactor = 10
)

// deleteStaleConnections deletes the conntrack entries that a change of the rules or routes has made stale, until ctx
// is canceled. The next packet of such a connection then takes the current path.
func (c *Controller) deleteStaleConnections(ctx context.Context) error {
	changed, inherited, logged := c.connectionsChanged.Subscribe(), c.InheritedPods, ""
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		}
		start := time.Now()
		switch checked, err := c.checkConnections(inherited); {
		case err != nil:
			if err.Error() != logged {
				c.Log.Warn("failed to delete conntrack entries; connections that changed their egress gateway may hang", "error", err)
			}
			logged = err.Error()
			inherited = nil
		case checked:
			inherited, logged = nil, ""
		}
		select {
		case <-ctx.Done():
		case <-time.After(max(minCheckPause, checkPauseFactor*time.Since(start))):
		}
	}
}

// checkConnections deletes the stale entries. It does nothing until the rules and routes are in the kernel.
func (c *Controller) checkConnections(inherited map[netip.Addr]bool) (checked bool, err error) {
	nodes := c.Nodes()
	var candidates map[string]egress.Candidate
	var beforeSwitch map[egress.Connection]bool
	c.mu.Lock()
	state, installed, former, formerPaths := c.committed, c.installed, c.former, c.checked
	ready := state != nil && installed != nil
	if ready {
		candidates = c.candidates(state.Objects, nodes)
		c.former, c.checked = nil, gatewaysWithAddresses(installed, candidates)
		if beforeSwitch = c.beforeSwitch; !c.isSwitching() {
			c.beforeSwitch = nil
		}
	}
	c.mu.Unlock()
	hasPods := func(s egress.State) bool { return len(s.Selected) > 0 }
	if !ready || !hasPods(*state) && !slices.ContainsFunc(former, hasPods) && len(inherited) == 0 {
		return ready, nil
	}
	check := egress.ConnectionCheck{State: *state, Gateways: installed, PodCIDRs: c.podCIDRs(nodes), NoMasquerade: c.NoMasquerade, Candidates: candidates, BeforeSwitch: beforeSwitch}
	atLastCheck := append(former, *state)[0]
	check.FormerPath = func(pod, destination netip.Addr) (string, netip.Addr) {
		o, _ := atLastCheck.ObjectFor(pod, destination)
		return formerPaths[o.Name].Gateway, o.SourceLike(destination, formerPaths[o.Name].Sources)
	}
	check.WasSelected = func(pod, destination netip.Addr) bool {
		return inherited[pod] || slices.ContainsFunc(former, func(s egress.State) bool { _, selected := s.ObjectFor(pod, destination); return selected })
	}
	for _, s := range append(former, *state) {
		check.FormerAddresses = append(check.FormerAddresses, s.Local...)
	}
	if check.NodeIPs, err = c.Interfaces(); err != nil {
		return false, err
	}
	return true, c.DeleteConnections(check.IsStale)
}

// isSwitching reports whether routes to another node are about to change. The caller holds c.mu.
func (c *Controller) isSwitching() bool {
	for name, gateway := range c.installed {
		if next := c.selected[name]; gateway != c.Node && next != "" && next != gateway {
			return true
		}
	}
	return false
}

// recordConnectionsBeforeSwitch lists the local pods' connections if their gateway is about to change. Afterward, the
// entries do not show which gateway a connection has used.
func (c *Controller) recordConnectionsBeforeSwitch(nodes []overlay.Node) {
	c.mu.Lock()
	switching := c.isSwitching()
	c.mu.Unlock()
	if !switching {
		return
	}
	state, own, open := c.state(), c.podCIDRs(nodes), map[egress.Connection]bool{}
	if !slices.ContainsFunc(slices.Collect(maps.Keys(state.Selected)), func(pod netip.Addr) bool { return anyContains(own, pod) }) {
		return
	}
	err := c.DeleteConnections(func(connection egress.Connection) bool {
		if state.Selected[connection.Client] != nil {
			open[connection] = true
		}
		return false
	})
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.beforeSwitch = open; err != nil {
		c.beforeSwitch = nil // the check then resets all of them
	}
}

// gatewaysWithAddresses returns the value of Controller.checked for a result of egress.Select.
func gatewaysWithAddresses(selected map[string]string, candidates map[string]egress.Candidate) map[string]egress.Path {
	all := map[string]egress.Path{}
	for name, gateway := range selected {
		all[name] = egress.Path{Gateway: gateway, Sources: candidates[gateway].Addresses}
	}
	return all
}
