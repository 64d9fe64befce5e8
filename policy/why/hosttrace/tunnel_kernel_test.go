//go:build kernel

package hosttrace

import (
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
)

func TestInspectFollowsTheMarkOfPodsConnectionsToNodes(t *testing.T) {
	// The peer's mesh IP is local, so that it responds to the ping.
	const setUp = `sysctl -qw net.ipv4.ip_forward=1
		for name in uplink kith0; do ip link add $name up type veth peer name $name-end; ip link set $name-end up; done
		ip address add 192.0.2.1/24 dev uplink; ip address add 10.2.0.1/32 dev lo
		ip route add 192.0.2.2 dev kith0 table 7; ip rule add fwmark 0x47000000/0x47000000 table 7`
	const strictCheck = `ip route add default dev kith0 table 8; ip rule add fwmark 0x90000000/0x90000000 table 8
		nft 'table inet kith { chain lane_origin { type filter hook prerouting priority -100000; iifname kith0 meta mark set 0x90000000; }; }'
		nft 'table inet kith { chain lane_routing { type filter hook prerouting priority 100000; meta mark set 0; }; }'
		nft 'table inet mine { chain c { type filter hook prerouting priority 10; fib saddr . mark . iif oif missing drop; }; }'`
	const localPod, remotePod, localNode, remoteNode = "10.1.0.2", "10.2.0.2", "192.0.2.1", "192.0.2.2"
	for _, tt := range []struct {
		name, script, from, to string
		port                   uint16
		want                   string
		wantEncrypted          bool
	}{
		{"from a pod", "", localPod, remoteNode, 80, "route passed route (dev kith0", true},
		{"to an exempt port", "", localPod, remoteNode, 22, "route passed route (dev uplink", false},
		{"from the node", "", localNode, remoteNode, 80, "route passed route (dev uplink", false},
		{"without the route", "ip route flush table 7", localPod, remoteNode, 80, "route failed the route to 192.0.2.2 uses dev uplink", false},
		{"reply to a pod", "", remotePod, localNode, 80, "return route (dev kith0", false},
		{"reply from an exempt port", "", remotePod, localNode, 22, "return route (dev uplink", false},
		{"reply to a node", "", remoteNode, localNode, 80, "return route (dev uplink", false},
		{"strict reverse path check", strictCheck, remotePod, localNode, 80, "firewall passed", false},
		{"firewall for the uplink", "iptables -A INPUT ! -i uplink -p tcp -j DROP", remotePod, localNode, 80, "firewall failed", false},
	} {
		runInTestNode(t, "ip route add default via 10.1.0.1", func(n Node) {
			if out, err := exec.Command("sh", "-ec", setUp+"\n"+tt.script).CombinedOutput(); err != nil {
				t.Fatalf("%s: %v: %s", tt.name, err, out)
			}
			network := n.Network()
			network.Nodes[0].Addresses = kithtest.Addrs(localNode)
			network.Nodes = append(network.Nodes, policy.Node{
				Name: "n2", Addresses: kithtest.Addrs(remoteNode), PodCIDRs: kithtest.Prefixes("10.2.0.0/24"), MeshIPs: kithtest.Addrs("10.2.0.1"),
			})
			network.Exceptions.NodeTraffic = compile.TunneledNodeTraffic{
				PodTargets: kithtest.Addrs(remoteNode), PodsMark: 0x47000000, ExemptPorts: []compile.ProtocolPort{{Protocol: unix.IPPROTO_TCP, Port: 22}},
			}
			n.Network = func() compile.Network { return network }
			var trace agentapi.NodeTrace
			n.Inspect(t.Context(), newFlow(tt.from, tt.to, unix.IPPROTO_TCP, tt.port), &trace)
			if got := describeChecks(trace.Checks); !strings.Contains(got, tt.want) {
				t.Errorf("%s: got %s, want %q", tt.name, got, tt.want)
			}
			if got := trace.Encrypted != nil && *trace.Encrypted; got != tt.wantEncrypted {
				t.Errorf("%s: got encrypted %t, want %t", tt.name, got, tt.wantEncrypted)
			}
		})
	}
}
