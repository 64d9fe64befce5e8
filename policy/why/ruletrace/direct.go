package ruletrace

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
	"github.com/kithnet/kith/policy/sim"
)

// isExternal reports whether a belongs to no node, pod CIDR or local pod.
func (n Node) isExternal(a netip.Addr) bool {
	return podAt(n.Pods(), a) == nil && !slices.ContainsFunc(n.Network().Nodes, func(node policy.Node) bool {
		return slices.Contains(append(node.AllIPs(), node.SecondaryIPs...), a) || slices.ContainsFunc(node.PodCIDRs, func(p netip.Prefix) bool { return p.Contains(a) })
	})
}

// checkDirectToPod simulates a packet that an external host sends straight to a pod IP. [Node.Simulate] does not cover
// this case, because it assumes that external traffic arrives through a NodePort or hostPort.
func (n Node) checkDirectToPod(f agentapi.Flow) (agentapi.Check, error) {
	packet := sim.Packet{
		In: "underlay", Source: f.Source, Destination: f.Destination, Protocol: f.Protocol,
		Conn: sim.Conn{State: ruleset.StateNew, Direction: ruleset.Original, ClientIP: f.Source, ServerIP: f.Destination},
	}
	var result sim.Result
	err := n.WithTable(func(t sim.Table) (err error) {
		result, err = sim.EvaluateHook(t, "prerouting", packet)
		return err
	})
	switch {
	case err != nil:
		return agentapi.Check{}, fmt.Errorf("evaluate this node's prerouting rules: %w", err)
	case result.Dropped:
		return agentapi.Check{
			Kind: agentapi.CheckFirewall, Result: agentapi.CheckFailed, Cause: agentapi.CauseDroppedByGuard,
			Detail: "Kith drops traffic from outside the cluster to pod IPs: use a Service or a hostPort, or add the source to nonMasqueradeCIDRs",
		}, nil
	}
	return agentapi.Check{
		Kind: agentapi.CheckRoute, Result: agentapi.CheckUnknown,
		Detail: fmt.Sprintf("Kith cannot verify that the network of %s routes %s to this node", f.Source, f.Destination),
	}, nil
}
