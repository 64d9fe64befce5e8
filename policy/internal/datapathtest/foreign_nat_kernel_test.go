//go:build kernel

package datapathtest

import (
	"net/netip"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/conntrack/kernel"
)

// TestDNATDoesNotCaptureMeshTraffic checks that DNAT rules for a hostPort or an external IP do not divert the node's
// WireGuard and gossip packets, incoming or outgoing, even if the rules use the same ports. Other ports are translated
// as usual.
func TestDNATDoesNotCaptureMeshTraffic(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.addAddress(l.outside, "eth0", hostPrefix(remoteNodeIPs[family]))
		l.addNeighbor(l.router, underlayLink, remoteNodeIPs[family], l.outside.mac)
		pod := l.pods[0].endpoint
		incoming := l.addForeignChain("hostports", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, -100)
		outgoing := l.addForeignChain("services", nftables.ChainTypeNAT, nftables.ChainHookOutput, -100)
		for _, port := range []uint16{51820, 51821, 7946, 8000} {
			incoming.addDNAT(identity.UDP, netip.AddrPortFrom(localNodeIPs[family], port), netip.AddrPortFrom(pod.addresses[family], 80))
			outgoing.addDNAT(identity.UDP, netip.AddrPortFrom(remoteNodeIPs[family], port), netip.AddrPortFrom(pod.addresses[family], 81))
		}
		must(t, "add host ports", incoming.conn.Flush())
		must(t, "add external IPs", outgoing.conn.Flush())
		reaches := func(to endpoint, port uint16) bool {
			f := l.newFlow(l.outside.endpoint, to, family, identity.UDP, port)
			f.Source, f.Destination = remoteNodeIPs[family], localNodeIPs[family]
			return l.deliversFirstPacket(f, true)
		}
		if !reaches(pod, 51820) {
			t.Fatal("without Kith's table, the host port does not capture the packet")
		}
		l.enforcePolicies()
		reserved := compiletest.CompilerOf(l.compilerInput(l.cluster())).ReservedPortMatcher()
		kithtest.InNamespace(t, l.router.ns, func() { must(t, "delete captured entries", kernel.New("/proc/sys").DeleteRedirected(reserved)) })
		for _, port := range []uint16{51820, 51821, 7946} {
			if !reaches(l.router.endpoint, port) {
				t.Errorf("a packet for port %d does not reach the node", port)
			}
			f, marker := l.newFlow(l.router.endpoint, l.outside.endpoint, family, identity.UDP, port), newMarker()
			f.Source, f.Destination = localNodeIPs[family], remoteNodeIPs[family]
			if !l.capturesMarker(f.to, marker, longTimeout, func() { l.sendRaw(f, udpPacket(f, port, marker).payload) }) {
				t.Errorf("the node's packet for port %d does not reach its peer", port)
			}
		}
		if !reaches(pod, 8000) || reserved(uint8(identity.UDP), netip.AddrPortFrom(localNodeIPs[family], 8000)) {
			t.Error("an ordinary host port is affected")
		}
	})
}

// TestCustomSNATAppliesOnlyOutsideMesh checks that an administrator's SNAT rule at the usual priorities sets a pod's
// egress address, but does not apply to traffic inside the mesh.
func TestCustomSNATAppliesOnlyOutsideMesh(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.enforcePolicies()
		egress := parseAddrs("192.0.2.77", "2001:db8::77")[family]
		l.addRoute(l.outside, "eth0", hostPrefix(egress), localNodeIPs[family])
		for i, priority := range []int32{100, 110} {
			a := l.addForeignChain(l.pods[i].name, nftables.ChainTypeNAT, nftables.ChainHookPostrouting, priority)
			a.addRule(
				// source address
				&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: []uint32{12, 8}[family], Len: uint32(egress.BitLen() / 8)},
				&expr.Cmp{Register: 1, Data: l.pods[i].addresses[family].AsSlice()},
				&expr.Immediate{Register: 1, Data: egress.AsSlice()},
				&expr.NAT{Type: expr.NATTypeSourceNAT, Family: []uint32{unix.NFPROTO_IPV4, unix.NFPROTO_IPV6}[family], RegAddrMin: 1, RegAddrMax: 1},
			)
			must(t, "add an SNAT rule", a.conn.Flush())
		}
		for _, c := range []struct {
			from, to endpoint
			want     netip.Addr
		}{
			{l.pods[0].endpoint, l.outside.endpoint, egress},
			{l.pods[1].endpoint, l.outside.endpoint, egress},
			{l.pods[2].endpoint, l.outside.endpoint, localNodeIPs[family]},
			{l.pods[0].endpoint, l.remotePods[0], l.pods[0].addresses[family]},
		} {
			open := l.openTCP(l.newFlow(c.from, c.to, family, identity.TCP, 80))
			if got := netip.MustParseAddrPort(open.server.RemoteAddr().String()).Addr(); got != c.want {
				t.Errorf("%s sees %s as %s, want %s", c.to.name, c.from.name, got, c.want)
			}
		}
	})
}
