//go:build kernel

package agent

import (
	"net/netip"
	"testing"

	"github.com/kithnet/kith/overlay"
)

// withServerAsGatewayInOtherSite puts each node in its own site. The server's first IP is a gateway of the client.
func (l nodeLab) withServerAsGatewayInOtherSite() nodeLab {
	for _, n := range l.nodes {
		n.apiNode.NodeTraffic, n.apiNode.Labels = overlay.FromPods, map[string]string{overlay.SiteLabel: n.apiNode.Name}
		l.run(n.testNetns, "2", "tee", "/proc/sys/net/ipv4/conf/eth0/rp_filter")
	}
	for _, n := range l.nodes {
		local := l.sitesSettings(n, true)
		if n == l.client {
			local.Routing.Bounds.ReservedRanges = []overlay.ReservedRange{overlay.Reserve(l.server.apiNode.InterfaceIPs[0], overlay.Gateway)}
		}
		l.applyMesh(n, local, nil)
		l.loadSitesTable(n, local)
	}
	l.requireEcho(l.dialEcho(l.client.pod, 0, l.server.apiNode.InterfaceIPs[1]), "control")
	return l
}

func TestPodsOfGatewayInOtherSiteReachNode(t *testing.T) {
	l := newNodeLab(t).withServerAsGatewayInOtherSite()
	mustDo(t, "connect from the gateway's pod", l.tryEcho(l.server.pod, "tcp", 0, netip.AddrPortFrom(l.client.apiNode.InterfaceIPs[0], echoPort)))
}

// The subnets of two sites may overlap, so a node in another site can have the IP of the local gateway.
func TestPodsReachGatewayWhoseIPANodeInOtherSiteHas(t *testing.T) {
	for _, mode := range []string{overlay.FromOtherSites, overlay.FromPods} {
		t.Run(mode, func(t *testing.T) {
			l, gateway, gatewayIP := newNodeLab(t), newTestNetns(t), netip.MustParseAddr("192.0.2.1")
			l.link("eth1", l.client.testNetns, "192.0.2.2/24", gateway, "192.0.2.1/24")
			l.runIP(gateway, "route add default via 192.0.2.2")
			l.startEchoServer(gateway, netip.AddrPortFrom(gatewayIP, echoPort))
			l.addAddresses(l.server, "eth0", []netip.Addr{gatewayIP})
			l.server.apiNode.InterfaceIPs = append(l.server.apiNode.InterfaceIPs, gatewayIP)
			for _, n := range l.nodes {
				n.apiNode.NodeTraffic, n.apiNode.Labels = mode, map[string]string{overlay.SiteLabel: n.apiNode.Name}
			}
			for _, n := range l.nodes {
				local := l.sitesSettings(n, mode == overlay.FromPods)
				if n == l.client {
					local.Routing.Bounds.ReservedRanges = []overlay.ReservedRange{overlay.Reserve(gatewayIP, overlay.Gateway)}
				}
				l.applyMesh(n, local, nil)
				l.loadSitesTable(n, local)
			}
			l.awaitTunnel()
			mustDo(t, "control from the node", l.tryEcho(l.client.testNetns, "tcp", 0, netip.AddrPortFrom(gatewayIP, echoPort)))
			mustDo(t, "connect from the pod", l.tryEcho(l.client.pod, "tcp", 0, netip.AddrPortFrom(gatewayIP, echoPort)))
		})
	}
}
