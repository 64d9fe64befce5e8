package firewallcheck

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/linux/netwalk"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy/compile"
)

// CheckPodsToNodes returns the problems that the calling thread's network namespace would have once the connections
// from guard.PodTargets to the node's IPs arrive through the tunnel. It needs neither an agent nor Kith's interfaces.
//
// Forwarded connections are left out, because the agent accepts them in iptables when it starts.
func CheckPodsToNodes(ips []netip.Addr, guard compile.TunneledNodeTraffic) ([]agentapi.Problem, error) {
	h, err := readHost()
	if err != nil {
		return nil, err
	}
	var found findings
	var others []agentapi.Problem
	for _, internetIP := range internetSamples() {
		p := planner{host: h, internetIP: internetIP}
		own, peer := slices.IndexFunc(ips, p.inFamily), slices.IndexFunc(guard.PodTargets, p.inFamily)
		if own < 0 || peer < 0 || h.interfaceOf(ips[own]) == "" {
			continue
		}
		p.node, p.underlay, p.Exceptions.NodeTraffic = endpoint{ip: ips[own]}, h.interfaceOf(ips[own]), guard
		p.planTunneledArrivals(guard.PodTargets[peer], fromRemotePods, guard.CoversPod)
		if !hasPolicyRouting(overlay.FamilyOf(internetIP)) {
			others = appendNew(others, MissingKernelFeature("the kernel has no policy routing (CONFIG_IP_MULTIPLE_TABLES, CONFIG_IPV6_MULTIPLE_TABLES)"))
		}
		checks, err := netwalk.ReversePathSample{Source: p.tunneledPeer, Destination: p.node.ip, TunnelOnly: true}.FindChecks()
		if err != nil {
			return nil, err
		}
		for _, rule := range checks.Conflicts {
			others = appendNew(others, problems.ReversePathConflict(rule))
		}
		firewalls, err := netwalk.OpenFirewalls(internetIP)
		if err != nil {
			return nil, err
		}
		found.check(firewalls, p.requirements)
		for _, problem := range slices.Concat(bypassedRules(firewalls, p.requirements), p.bypassedPortForwards(firewalls)) {
			others = appendNew(others, problem)
		}
		firewalls.Close()
		if firewalls.Err() != nil {
			return nil, firewalls.Err()
		}
	}
	return append(found.problems(), others...), nil
}

// MissingKernelFeature returns the problem of a kernel that cannot tunnel the connections of pods to nodes.
func MissingKernelFeature(detail string) agentapi.Problem {
	return agentapi.Problem{
		Code: problems.PreflightKernelFeatureMissing, Detail: detail,
		Remedy: "Provide the kernel options in docs/install/requirements.md.",
	}
}
