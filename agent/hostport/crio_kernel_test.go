//go:build kernel

package hostport

import (
	"net/netip"
	"testing"

	"github.com/kithnet/kith/agent/localpod"
	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/kithtest"
)

// The scripts write the DNAT rules of CRI-O's backends for the sandbox "server". CRI-O's code for them is internal to
// its module, so a test cannot call it.
const (
	crioNftablesScript = `nft -f - <<END
table ip crio-hostports {
	map hostports {
		type inet_proto . inet_service : ipv4_addr . inet_service
		elements = { tcp . 8080 comment "WPVM2M2DHMY3KJJD" : 10.1.0.3 . 80 }
	}
	map hostipports {
		type ipv4_addr . inet_proto . inet_service : ipv4_addr . inet_service
	}
	chain hostports {
		dnat ip addr . port to meta l4proto . th dport map @hostports
	}
}
table ip6 crio-hostports {
	map hostports {
		type inet_proto . inet_service : ipv6_addr . inet_service
	}
	map hostipports {
		type ipv6_addr . inet_proto . inet_service : ipv6_addr . inet_service
		elements = { 2001:db8::1 . udp . 53 comment "WPVM2M2DHMY3KJJD" : fd00::3 . 80 }
	}
	chain hostports {
		dnat ip6 addr . port to ip6 daddr . meta l4proto . th dport map @hostipports
	}
}
END`
	crioIPTablesScript = `
iptables-$0 -w -t nat -N KUBE-HP-SV3AETLNVBSWS3C2
iptables-$0 -w -t nat -A KUBE-HP-SV3AETLNVBSWS3C2 -m comment --comment "k8s_web hostport 8080" -p tcp -j DNAT --to-destination 10.1.0.3:80
ip6tables-$0 -w -t nat -N KUBE-HP-AFJRMBLU3E3NVKHY
ip6tables-$0 -w -t nat -A KUBE-HP-AFJRMBLU3E3NVKHY -m comment --comment "k8s_web hostport 53" -p udp -d 2001:db8::1 -j DNAT --to-destination [fd00::3]:80`
)

func TestHostPortsOfCRIOAreRestoredOnlyWhenMissing(t *testing.T) {
	forwards := []localpod.PortForward{
		{ContainerID: "server", PodIP: netip.MustParseAddr("10.1.0.3"), HostPort: cni.HostPort{Protocol: "tcp", Port: 8080, ContainerPort: 80}},
		{ContainerID: "server", PodIP: netip.MustParseAddr("fd00::3"), HostPort: cni.HostPort{
			Protocol: "udp", Port: 53, ContainerPort: 80, HostIP: netip.MustParseAddr("2001:db8::1"),
		}},
	}
	successor := forwards[0]
	successor.ContainerID = "successor"
	const flushIPTables = `iptables-$0 -w -t nat -F; ip6tables-$0 -w -t nat -F
iptables-$0 -w -t nat -N KUBE-HP-ZZ; iptables-$0 -w -t nat -A KUBE-HP-ZZ -m comment --comment "k8s_later-udp-pod hostport 8080"`
	for _, backend := range []struct{ name, variant, add, flush string }{
		{"nft", "", crioNftablesScript, "nft flush table ip crio-hostports; nft delete table ip6 crio-hostports"},
		{"iptables-nft", "nft", crioIPTablesScript, flushIPTables},
		{"iptables-legacy", "legacy", crioIPTablesScript, flushIPTables},
	} {
		t.Run(backend.name, func(t *testing.T) {
			if backend.variant == "legacy" {
				kithtest.RequireLegacyIPTables(t)
			}
			expectRestored := func(when string, forwards []localpod.PortForward, want int) {
				if got, _, err := Sync(forwards); got != want || err != nil {
					t.Errorf("%s: restored %d host ports, want %d: %v", when, got, want, err)
				}
			}
			kithtest.InNamespace(t, kithtest.NewNamespace(t), func() {
				runCommand(t, "sh", "-ec", backend.add, backend.variant)
				expectRestored("with CRI-O's rules", forwards, 0)
				expectRestored("with the rules of another sandbox", []localpod.PortForward{successor}, 1)
				runCommand(t, "sh", "-ec", backend.flush, backend.variant)
				expectRestored("after the flush", forwards, len(forwards))
			})
		})
	}
}
