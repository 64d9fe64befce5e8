//go:build kernel

package nft

import (
	"net/netip"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/kithtest"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/conntrack/kernel"
	"github.com/kithnet/kith/policy/ruleset"
)

// TestDNATDoesNotCaptureMeshTraffic checks that a hostPort or an external IP on one of the mesh's ports diverts neither
// the node's incoming nor its outgoing packets. Other ports are translated as usual.
func TestDNATDoesNotCaptureMeshTraffic(t *testing.T) {
	families(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.address(l.outside, "eth0", single(remoteNode[family]))
		l.neighbour(l.router, outLink, remoteNode[family], l.outside.mac)
		pod := l.pods[0].end
		incoming := l.another("hostports", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, -100)
		outgoing := l.another("services", nftables.ChainTypeNAT, nftables.ChainHookOutput, -100)
		for _, port := range []uint16{51820, 51821, 7946, 8000} {
			incoming.redirect(identity.UDP, netip.AddrPortFrom(ownNode[family], port), netip.AddrPortFrom(pod.addresses[family], 80))
			outgoing.redirect(identity.UDP, netip.AddrPortFrom(remoteNode[family], port), netip.AddrPortFrom(pod.addresses[family], 81))
		}
		must(t, "add host ports", incoming.conn.Flush())
		must(t, "add external IPs", outgoing.conn.Flush())
		reaches := func(to end, port uint16) bool {
			f := l.between(l.outside.end, to, family, identity.UDP, port)
			f.Source, f.Destination = remoteNode[family], ownNode[family]
			return l.arrivesAt(f, true)
		}
		if !reaches(pod, 51820) {
			t.Fatal("without Kith's table, the host port does not capture the packet")
		}
		l.under()
		reserved := compile.CompilerOf(l.input(l.cluster())).Reserved()
		kithtest.Inside(t, l.router.ns, func() { must(t, "delete captured entries", kernel.New("/proc/sys").DeleteRedirected(reserved)) })
		for _, port := range []uint16{51820, 51821, 7946} {
			if !reaches(l.router.end, port) {
				t.Errorf("a packet for port %d does not reach the node", port)
			}
			f, word := l.between(l.router.end, l.outside.end, family, identity.UDP, port), newWord()
			f.Source, f.Destination = ownNode[family], remoteNode[family]
			if !l.seen(f.to, word, late, func() { l.sendRaw(f, udpPacket(f, port, word).payload) }) {
				t.Errorf("the node's packet for port %d does not reach its peer", port)
			}
		}
		if !reaches(pod, 8000) || reserved(uint8(identity.UDP), netip.AddrPortFrom(ownNode[family], 8000)) {
			t.Error("an ordinary host port is affected")
		}
	})
}

// TestCustomSNATAppliesOnlyOutsideMesh checks that an administrator's SNAT rule at the usual priorities sets a pod's
// egress address, but does not apply to traffic inside the mesh.
func TestAdministratorsSNAT(t *testing.T) {
	families(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.under()
		egress := addrs("192.0.2.77", "2001:db8::77")[family]
		l.route(l.outside, "eth0", single(egress), ownNode[family])
		for i, priority := range []int32{100, 110} {
			a := l.another(l.pods[i].name, nftables.ChainTypeNAT, nftables.ChainHookPostrouting, priority)
			a.rule(
				load([]ruleset.Field{ruleset.IPSource, ruleset.IP6Source}[family], 1), &expr.Cmp{Register: 1, Data: l.pods[i].addresses[family].AsSlice()},
				&expr.Immediate{Register: 1, Data: egress.AsSlice()}, translate(expr.NATTypeSourceNAT, familyOfAddr(egress)),
			)
			must(t, "add an SNAT rule", a.conn.Flush())
		}
		for _, c := range []struct {
			from, to end
			want     netip.Addr
		}{
			{l.pods[0].end, l.outside.end, egress},
			{l.pods[1].end, l.outside.end, egress},
			{l.pods[2].end, l.outside.end, ownNode[family]},
			{l.pods[0].end, l.remotes[0], l.pods[0].addresses[family]},
		} {
			open := l.call(l.between(c.from, c.to, family, identity.TCP, 80))
			if got := netip.MustParseAddrPort(open.server.RemoteAddr().String()).Addr(); got != c.want {
				t.Errorf("%s sees %s as %s, want %s", c.to.name, c.from.name, got, c.want)
			}
		}
	})
}
