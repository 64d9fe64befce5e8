package hosttrace

import (
	"context"
	"net/netip"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/linux/netwalk"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
)

// peerPingTimeout limits the wait for another node's echo reply.
const peerPingTimeout = 1500 * time.Millisecond

// checkPeers verifies the hop between two nodes. The sending node pings the receiving node, whose kernel replies even
// if its agent is down. If a node's own routes or firewalls would block the ping, the result is unknown, because a
// missing reply then says nothing about the tunnel.
func checkPeers(ctx context.Context, network compile.Network, from, to endpoint) []agentapi.Check {
	local, peer := addrOfSameFamily(network.LocalNode().MeshIPs, to.address), addrOfSameFamily(to.node.MeshIPs, to.address)
	switch {
	case to.tunnelled() && respondsToPing(ctx, peer):
		return []agentapi.Check{newCheck(agentapi.CheckTunnel, agentapi.CheckPassed, "%s responds to a ping through the tunnel", to.node.Name)}
	case to.tunnelled():
		if blocked := checkWireGuardBlocked(network, to.node); blocked != nil {
			return blocked
		}
		if blocked := checkPingBlocked(local, peer, netwalk.Side{Local: true}, to.netwalkSide()); blocked != nil {
			return blocked
		}
		return []agentapi.Check{newCheck(agentapi.CheckTunnel, agentapi.CheckFailed, "%s does not respond to a ping through the tunnel", to.node.Name)}
	case to.location == remoteNode && !respondsToPing(ctx, to.address) && !respondsToPing(ctx, peer):
		return []agentapi.Check{newCheck(agentapi.CheckRoute, agentapi.CheckUnknown, "%s does not respond to a ping at %s or through the tunnel", to.node.Name, to.address)}
	case from.tunnelled():
		sender := addrOfSameFamily(from.node.MeshIPs, from.address)
		if blocked := checkWireGuardBlocked(network, from.node); blocked != nil && !respondsToPing(ctx, sender) {
			return blocked
		}
		return checkPingBlocked(sender, local, from.netwalkSide(), netwalk.Side{Local: true})
	}
	return nil
}

// checkWireGuardBlocked returns a failure if a firewall on this node drops the tunnel's packets to or from a peer.
func checkWireGuardBlocked(network compile.Network, peer policy.Node) []agentapi.Check {
	if len(peer.Addresses) == 0 {
		return nil
	}
	firewalls, err := netwalk.OpenFirewalls(peer.Addresses[0])
	if err != nil {
		return nil // netwalk.Walk reports the error
	}
	defer firewalls.Close()
	if detail := firewalls.FindWireGuardDrop(peer.Addresses[0], network.Ports.WireGuard); detail != "" {
		return []agentapi.Check{newCheck(agentapi.CheckTunnel, agentapi.CheckFailed, "on %s, %s", network.Node, detail)}
	}
	return nil
}

func respondsToPing(ctx context.Context, a netip.Addr) bool {
	ctx, cancel := context.WithTimeout(ctx, peerPingTimeout)
	defer cancel()
	return ping(ctx, a) == nil
}

func checkPingBlocked(from, to netip.Addr, client, server netwalk.Side) []agentapi.Check {
	target := netip.AddrPortFrom(to, 0)
	c := netwalk.Connection{Protocol: netwalk.ICMPFor(to), Source: from, Dialed: target, Target: target, Client: client, Server: server}
	if found, ok := firstNotPassed(netwalk.Walk(c)); ok {
		return []agentapi.Check{newCheck(agentapi.CheckTunnel, agentapi.CheckUnknown, "a ping cannot test the tunnel: %s", found.Detail)}
	}
	return nil
}
