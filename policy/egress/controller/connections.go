package controller

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/internal/supernet"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy/egress"
)

// Each check dumps the conntrack table, so it is followed by a pause of checkPauseFactor times its duration, and at
// least minCheckPause.
const (
	minCheckPause    = 500 * time.Millisecond
	checkPauseFactor = 10
)

// maxFormerStates limits the states that a failed check leaves to the next one. All checks fail on a kernel without
// conntrack's netlink interface.
const maxFormerStates = 64

// pendingCleanup describes the rules and routes that connections may have used since the last successful check.
type pendingCleanup struct {
	inheritedPods map[netip.Addr]bool // see Options.InheritedPods
	former        []egress.State
	paths         map[string]egress.Path
	beforeSwitch  map[egress.Connection]bool
}

// deleteStaleConnections deletes the conntrack entries that a change of the rules or routes has made stale, until ctx
// is canceled. The next packet of such a connection then takes the current path.
func (c *Controller) deleteStaleConnections(ctx context.Context) error {
	changed, logged := c.connectionsChanged.Subscribe(), ""
	pending := pendingCleanup{inheritedPods: c.InheritedPods}
	backoff := task.Backoff{Initial: minCheckPause, Max: time.Minute}
	var retry <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-retry:
		}
		start := time.Now()
		switch checked, err := c.checkConnections(&pending); {
		case err != nil:
			if err.Error() != logged {
				c.Log.Warn("failed to delete the conntrack entries of connections that changed their egress gateway; retrying", "error", err)
			}
			logged, retry = err.Error(), time.After(backoff.Next())
			pending.former = pending.former[:min(len(pending.former), maxFormerStates)]
		case checked:
			pending = pendingCleanup{}
			logged, retry = "", nil
			backoff.Reset()
		}
		task.Sleep(ctx, max(minCheckPause, checkPauseFactor*time.Since(start)))
	}
}

// takeChanges moves the changes since the last check to pending. The caller holds c.mu.
func (c *Controller) takeChanges(pending *pendingCleanup, candidates map[string]egress.Candidate) {
	if pending.paths == nil {
		pending.paths = map[string]egress.Path{}
	}
	for name, last := range c.checkedPaths {
		if last.Gateway != c.Node && last.Gateway != c.installed[name] {
			// This switch supersedes any whose check failed, because it ends all connections that were open before it.
			pending.paths[name], pending.beforeSwitch = last, c.beforeSwitch
		} else if _, ok := pending.paths[name]; !ok {
			pending.paths[name] = last
		}
	}
	pending.former, c.former = append(pending.former, c.former...), nil
	c.checkedPaths = gatewaysWithAddresses(c.installed, candidates)
	if !c.isSwitching() {
		c.beforeSwitch = nil
	}
}

// checkConnections deletes the stale entries. It does nothing until the rules and routes are in the kernel.
func (c *Controller) checkConnections(pending *pendingCleanup) (checked bool, err error) {
	nodes := c.Nodes()
	c.mu.Lock()
	state, installed := c.committed, c.installed
	if state == nil || installed == nil {
		c.mu.Unlock()
		return false, nil
	}
	candidates := c.candidates(state.Objects, nodes)
	c.takeChanges(pending, candidates)
	c.mu.Unlock()
	former, formerPaths := pending.former, pending.paths
	hasPods := func(s egress.State) bool { return len(s.SelectedPods) > 0 }
	if !hasPods(*state) && !slices.ContainsFunc(former, hasPods) && len(pending.inheritedPods) == 0 {
		return true, nil
	}
	check := egress.ConnectionCheck{
		State: *state, Gateways: installed, PodCIDRs: c.podCIDRs(nodes), NoMasquerade: c.NoMasquerade,
		Candidates: candidates, BeforeSwitch: pending.beforeSwitch, RebootedGateways: map[string]bool{},
	}
	for _, p := range formerPaths {
		current := candidates[p.Gateway].BootID
		if p.BootID != "" && current != "" && current != p.BootID {
			check.RebootedGateways[p.Gateway] = true
		}
	}
	atLastCheck := append(former, *state)[0]
	check.FormerPath = func(pod, destination netip.Addr) (string, netip.Addr) {
		o, _ := atLastCheck.ObjectFor(pod, destination)
		return formerPaths[o.Name].Gateway, o.SourceInFamilyOf(destination, formerPaths[o.Name].Sources)
	}
	check.WasSelected = func(pod, destination netip.Addr) bool {
		return pending.inheritedPods[pod] || slices.ContainsFunc(former, func(s egress.State) bool { _, selected := s.ObjectFor(pod, destination); return selected })
	}
	for _, s := range append(former, *state) {
		check.FormerAddresses = append(check.FormerAddresses, s.LocalIPs...)
	}
	if check.NodeIPs, err = c.InterfaceIPs(); err != nil {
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
	if !slices.ContainsFunc(slices.Collect(maps.Keys(state.SelectedPods)), func(pod netip.Addr) bool { return supernet.AnyContains(own, pod) }) {
		return
	}
	err := c.DeleteConnections(func(connection egress.Connection) bool {
		if state.SelectedPods[connection.Client] != nil {
			open[connection] = true
		}
		return false
	})
	c.mu.Lock()
	defer c.mu.Unlock()
	c.beforeSwitch = open
	if err != nil {
		c.beforeSwitch = nil // the check then resets all of them
	}
}

// gatewaysWithAddresses returns the value of Controller.checkedPaths for a result of egress.Select.
func gatewaysWithAddresses(selected map[string]string, candidates map[string]egress.Candidate) map[string]egress.Path {
	all := map[string]egress.Path{}
	for name, gateway := range selected {
		all[name] = egress.Path{Gateway: gateway, BootID: candidates[gateway].BootID, Sources: candidates[gateway].Addresses}
	}
	return all
}
