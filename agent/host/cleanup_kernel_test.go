//go:build kernel

package host

import (
	"os/exec"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/internal/kithtest"
)

// otherSoftwareSetup is a shell script that creates network state that cleanup must keep, including portmap's chains
// with a rule that is still in use.
const otherSoftwareSetup = `
ip link add uplink type veth peer name kithara; ip link set uplink up; ip link set kithara up
ip address add 192.0.2.1/24 dev uplink
ip route add 10.9.0.0/24 dev uplink table 75
ip rule add priority 75 table 75
ip neighbor add 192.0.2.7 lladdr 02:00:00:00:00:07 dev uplink nud noarp extern_learn
iptables -A FORWARD -i kith+ -j ACCEPT; iptables -A INPUT -i kith+ -j ACCEPT
iptables -t nat -N CNI-HOSTPORT-DNAT; iptables -t nat -A PREROUTING -j CNI-HOSTPORT-DNAT; iptables -t nat -A CNI-HOSTPORT-DNAT -j ACCEPT
nft add table inet site
`

const kithSetup = `
ip link add kith0 type veth peer name kith-0123456789; ip link set kith0 up
ip route add unreachable 10.244.0.0/24 proto 75
ip route add throw 10.244.1.0/24 proto 75 table 7500
ip -6 route add unreachable fd00::/64 proto 75 table 7500
ip rule add priority 75 table 7500 protocol 75
ip rule add priority 70 ipproto udp dport 51820 goto 75 protocol 75
ip -6 rule add priority 71 not fwmark 1/1 table main suppress_prefixlength 0 protocol 75
ip neighbor add 192.0.2.2 lladdr 02:00:00:00:00:02 dev uplink nud stale extern_learn
iptables -I FORWARD -o kith+ -m comment --comment 'kith: pods' -j ACCEPT
iptables -I INPUT -i kith+ -p udp --dport 7947 -m comment --comment 'kith: UDP port 7947' -j ACCEPT
nft 'add table inet kith; add table inet kith_dns; add table ip cni_hostport; add chain ip cni_hostport hostports'
`

func TestCleanupRemovesOnlyKithNetworkState(t *testing.T) {
	n, ns := newRunnerWithFiles(t, map[string]string{"/var/lib/kith/wireguard.keys": ""}), kithtest.NewNamespace(t)
	sh := func(script string) string {
		var out []byte
		var err error
		kithtest.InNamespace(t, ns, func() { out, err = exec.Command("sh", "-ec", script).CombinedOutput() })
		if err != nil {
			t.Fatalf("%s: %v\n%s", script, err, out)
		}
		return string(out)
	}
	const dumpStateScript = `ip -o link | cut -d: -f2; ip -4 route show table all | sed 's/ linkdown//'; ip -6 route show table all type unreachable
		ip rule; ip -6 rule; ip -4 neighbor show nud all; nft list tables; iptables -S; iptables -t nat -S`
	before := sh(otherSoftwareSetup + dumpStateScript)
	sh(kithSetup)
	for range 2 {
		var err error
		if kithtest.InNamespace(t, ns, func() { err = n.cleanup(t.Context(), nil) }); err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(before, sh(dumpStateScript)); diff != "" || !n.result.VerifiedClean {
			t.Errorf("verified: %t (-before +after):\n%s", n.result.VerifiedClean, diff)
		}
	}
}
