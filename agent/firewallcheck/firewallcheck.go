// Package firewallcheck reports how the node's other software interferes with the cluster's traffic:
//   - firewall rules that drop or divert that traffic, or that encrypted node traffic bypasses;
//   - strict reverse path checks;
//   - the loss of kube-proxy's rules;
//   - uplinks that do not forward, addresses on pods' interfaces, and routes that do not fit an egress gateway.
//
// Input: the cluster's nodes, and this node's interfaces, routes, listening sockets and firewall rules. Output: problems,
// each with a remedy.
//
// Invariants:
//   - No packet is sent, and no rule is changed. Package netwalk evaluates sample connections against the rules.
//   - Every node's pod CIDRs are checked, so a rule that allows only some of them hides nothing.
//   - A remedy's command names interfaces instead of addresses, so it also covers nodes that join later.
//
// Out of scope: the gossip port on the underlay, which the mesh probes; and rules that drop the traffic
// of single pods or ports, which cni/firewall reports.
package firewallcheck

import (
	"fmt"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/linux/netwalk"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/policy/compile"
)

// Cluster is the state that decides which traffic the node must carry.
type Cluster struct {
	compile.Network
	// IsHub is set if this node relays traffic between sites.
	IsHub bool
	// SecondaryIPs are the IPs that any node has without listing them in its Node, such as floating IPs.
	SecondaryIPs []netip.Addr
}

// Check returns the problems of the calling thread's network namespace.
func Check(c Cluster) ([]agentapi.Problem, error) {
	self := c.LocalNode()
	if self.Name == "" {
		return nil, nil
	}
	h, err := readHost()
	if err != nil {
		return nil, err
	}
	var found findings
	var others []agentapi.Problem
	for _, internetIP := range internetSamples() {
		p := planner{Cluster: c, host: h, internetIP: internetIP, self: addressesOf(self, internetIP)}
		p.plan()
		if len(p.requirements) == 0 {
			continue
		}
		firewalls, err := netwalk.OpenFirewalls(internetIP)
		if err != nil {
			return nil, err
		}
		found.check(firewalls, p.requirements)
		for _, problem := range slices.Concat(
			p.forwardingProblems(), bypassedRules(firewalls, p.requirements), p.bypassedPortForwards(firewalls), p.serviceRuleProblems(firewalls),
			p.untrackedTraffic(firewalls), p.proxiedTraffic(firewalls), p.wireGuardProblems(firewalls), p.misroutedGateways(),
		) {
			others = appendNew(others, problem)
		}
		firewalls.Close()
		if firewalls.Err() != nil {
			return nil, firewalls.Err()
		}
	}
	return slices.Concat(found.problems(), others, h.podInterfaceProblems(), h.overlappingNetworks(c)), nil
}

// check adds the needs of one IP family that a firewall drops.
func (f *findings) check(firewalls *netwalk.Firewalls, requirements []requirement) {
	for _, n := range requirements {
		drop := firewalls.Check(n.Sample)
		switch {
		case drop == nil, drop.Reply && n.requestOnly:
		case drop.Uncertain && drop.Hook != unix.NF_INET_FORWARD: // input chains often accept through rate limits and ipsets
		case n.ifAllowed != nil && firewalls.Check(*n.ifAllowed).IsCertain():
		default:
			f.add(n, *drop)
		}
	}
}

// wireGuardProblems names a rule that drops the tunnels' packets to the first few nodes. That is only a warning, because
// a tunnel may use another IP than its Node's first. The mesh reports a silent tunnel as an error.
func (p *planner) wireGuardProblems(firewalls *netwalk.Firewalls) []agentapi.Problem {
	for _, n := range p.Nodes[:min(len(p.Nodes), maxDetailedPeers)] {
		if len(n.Addresses) == 0 || !p.inFamily(n.Addresses[0]) {
			continue
		}
		if detail := firewalls.FindWireGuardDrop(n.Addresses[0], p.Ports.WireGuard); detail != "" {
			return []agentapi.Problem{problems.WithDefaults(agentapi.Problem{
				Code: agentapi.CodeFirewallDropsNodeTraffic, Cause: agentapi.CauseLimitedEffect, Detail: detail,
				Remedy: fmt.Sprintf("Allow UDP ports %d and %d between the nodes.", p.Ports.WireGuard, p.Ports.WireGuard+1),
			})}
		}
	}
	return nil
}
