package host

import (
	"errors"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/agent/firewallcheck"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/wireguard"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/nft"
)

// maxPodsToNodesProblems keeps the facts within a termination message.
const maxPodsToNodesProblems = 6

// podsToNodesProblems predicts the problems of the connections from PeerIPs, once they arrive through the tunnel.
func (t *taskRunner) podsToNodesProblems() []agentapi.Problem {
	if len(t.PeerIPs) == 0 {
		return nil
	}
	if err := nft.CheckConntrackLabels(); errors.Is(err, unix.EOPNOTSUPP) {
		return []agentapi.Problem{firewallcheck.MissingKernelFeature(err.Error())}
	}
	found, err := t.checkHostFirewalls()
	if err != nil {
		return []agentapi.Problem{{
			Code:   problems.PreflightPortsUnchecked,
			Detail: "the node's other firewalls could not be checked: " + err.Error(), Remedy: "Run kith status after the installation.",
		}}
	}
	return found[:min(len(found), maxPodsToNodesProblems)]
}

func (t *taskRunner) checkHostFirewalls() ([]agentapi.Problem, error) {
	local, err := new(wireguard.Interfaces).Addresses()
	if err != nil {
		return nil, err
	}
	ownIPs := slices.DeleteFunc(slices.Clone(t.InternalIPs), func(ip netip.Addr) bool {
		return slices.ContainsFunc(local, func(p overlay.InterfaceAddr) bool { return p.Addr == ip && p.IsOnVPN })
	})
	routing := overlay.Routing{ExemptPorts: slices.Concat(t.cfg.NodeTraffic.ExemptPorts, t.APIServerPorts), GossipPort: t.cfg.Gossip.Port}
	guard := compile.TunneledNodeTraffic{PodTargets: t.PeerIPs}
	for _, p := range slices.Concat(routing.BypassPorts(t.cfg.WireGuard.Port)) {
		guard.ExemptPorts = append(guard.ExemptPorts, compile.ProtocolPort{Protocol: p.Protocol, Port: p.Number})
	}
	return firewallcheck.CheckPodsToNodes(ownIPs, guard)
}
