//go:build kernel

package datapathtest

import (
	"net/netip"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// TestAmbientHealthProbesReachIsolatedPod imitates Istio's ambient mode, which translates the source of the kubelet's
// probes to a fixed IP that no interface has. See https://istio.io/latest/docs/ambient/usage/networkpolicy.
func TestAmbientHealthProbesReachIsolatedPod(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		pod, neighbor := l.pods[0], l.pods[1]
		probeIP := parseAddrs("169.254.7.127", "fd16:9254:7127:1337:ffff:ffff:ffff:ffff")[family]
		istio := l.addForeignChain("istio", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, 100)
		istio.addRule(
			&expr.Meta{Key: expr.MetaKeySKUID, Register: 1}, // ends the rule unless a local socket sent the packet
			&expr.Meta{Key: expr.MetaKeyOIFNAME, Register: 1}, &expr.Cmp{Register: 1, Data: []byte(pod.routerVeth)},
			&expr.Immediate{Register: 1, Data: probeIP.AsSlice()},
			&expr.NAT{Type: expr.NATTypeSourceNAT, Family: []uint32{unix.NFPROTO_IPV4, unix.NFPROTO_IPV6}[family], RegAddrMin: 1, RegAddrMax: 1},
		)
		must(t, "add the SNAT rule", istio.conn.Flush())
		denyAll := isolatingPolicy(pod.name, policy.Ingress)
		denyAll.Egress = &policy.Rules{}
		l.enforcePolicies(denyAll)

		open := l.openTCP(l.newFlow(l.router.endpoint, pod.endpoint, family, identity.TCP, 80))
		if got := netip.MustParseAddrPort(open.server.RemoteAddr().String()).Addr(); got != probeIP {
			t.Errorf("got a probe from %s, want %s", got, probeIP)
		}

		// Istio exempts the probes' IP from its own authorization, so no other pod may use that IP.
		f := l.newFlow(neighbor.endpoint, pod.endpoint, family, identity.UDP, 80)
		if l.deliversFirstPacket(f, false) {
			t.Error("another pod reaches the isolated pod")
		}
		l.enforcePolicies()
		if !l.deliversFirstPacket(f, true) {
			t.Fatal("another pod does not reach the pod without policies")
		}
		l.addAddress(neighbor, "eth0", hostPrefix(probeIP))
		neighbor.addresses = append(neighbor.addresses, probeIP)
		l.awaitNetworkReady()
		f.Source = probeIP
		if l.deliversFirstPacket(f, false) {
			t.Errorf("another pod reaches the pod from %s", probeIP)
		}
	})
}
