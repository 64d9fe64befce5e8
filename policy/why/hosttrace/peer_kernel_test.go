//go:build kernel

package hosttrace

import (
	"context"
	"os/exec"
	"strings"
	"testing"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
)

func TestEitherEndOfTunnelNamesItsRuleThatDropsWireGuard(t *testing.T) {
	const script = `ip link add eth0 up type bridge; ip address add 192.0.2.1/24 dev eth0
		nft 'table inet mine { chain c { type filter hook input priority 0; udp dport 51820-51821 drop; }; }'`
	self := policy.Node{Name: "a", Addresses: kithtest.Addrs("192.0.2.1"), MeshIPs: kithtest.Addrs("10.244.1.1")}
	peer := policy.Node{Name: "b", Addresses: kithtest.Addrs("192.0.2.2"), MeshIPs: kithtest.Addrs("10.244.2.1")}
	network := compile.Network{Node: "a", Nodes: []policy.Node{self, peer}, Ports: compile.Ports{WireGuard: 51820}}
	local := endpoint{location: localPod, address: self.MeshIPs[0].Next()}
	remote := endpoint{location: remotePodCIDR, address: peer.MeshIPs[0].Next(), node: peer}
	ctx, cancel := context.WithCancel(t.Context())
	cancel() // no ping is answered, so there is no need to wait
	kithtest.InNamespace(t, kithtest.NewNamespace(t), func() {
		if out, err := exec.Command("sh", "-ec", script).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		const want = "on a, the rule with handle 2 in nftables chain inet mine c drops WireGuard's UDP port 51820"
		for role, ends := range map[string][2]endpoint{"sender": {local, remote}, "receiver": {remote, local}} {
			got := checkPeers(ctx, network, ends[0], ends[1])
			if len(got) != 1 || got[0].Result != agentapi.CheckFailed || !strings.Contains(got[0].Detail, want) {
				t.Errorf("%s: got %v, want the failure %q", role, got, want)
			}
		}
	})
}
