package inspect

import (
	"context"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/cmd/kith-agent/internal/netwalk"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
)

// peerPingTimeout limits the wait for another node's echo reply.
const peerTimeout = 1500 * time.Millisecond

// checkPeers verifies the hop between two nodes. The sending node pings the receiving node, whose kernel replies even
// if its agent is down. Each node reports if its own routes or firewalls block that ping, in which case a missing reply
// proves nothing.
func checkPeers(ctx context.Context, network compile.Network, from, to endpoint) []agentapi.Check {
	own, peer := sameFamily(self(network).Mesh, to.address), sameFamily(to.node.Mesh, to.address)
	switch {
	case to.tunnelled() && responds(ctx, peer):
		return []agentapi.Check{check(agentapi.CheckTunnel, agentapi.CheckPassed, "%s responds to a ping through the tunnel", to.node.Name)}
	case to.tunnelled():
		if blocked := pingBlocked(own, peer, netwalk.Side{Local: true}, to.side()); blocked != nil {
			return blocked
		}
		return []agentapi.Check{check(agentapi.CheckTunnel, agentapi.CheckFailed, "%s does not respond to a ping through the tunnel", to.node.Name)}
	case to.location == remoteNode && !responds(ctx, to.address) && !responds(ctx, peer):
		return []agentapi.Check{check(agentapi.CheckRoute, agentapi.CheckUnknown, "%s does not respond to a ping at %s or through the tunnel", to.node.Name, to.address)}
	case from.tunnelled():
		return pingBlocked(sameFamily(from.node.Mesh, from.address), own, from.side(), netwalk.Side{Local: true})
	}
	return nil
}

func responds(ctx context.Context, a netip.Addr) bool {
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	return ping(ctx, a) == nil
}

func pingBlocked(from, to netip.Addr, client, server netwalk.Side) []agentapi.Check {
	target := netip.AddrPortFrom(to, 0)
	c := netwalk.Connection{Protocol: unix.IPPROTO_ICMP, Source: from, Dialed: target, Target: target, Client: client, Server: server}
	if to.Is6() {
		c.Protocol = unix.IPPROTO_ICMPV6
	}
	if found, ok := obstacle(netwalk.Walk(c)); ok {
		return []agentapi.Check{check(agentapi.CheckTunnel, agentapi.CheckUnknown, "a ping cannot test the tunnel: %s", found.Detail)}
	}
	return nil
}

func self(network compile.Network) policy.Node {
	for _, n := range network.Nodes {
		if n.Name == network.Node {
			return n
		}
	}
	return policy.Node{}
}
