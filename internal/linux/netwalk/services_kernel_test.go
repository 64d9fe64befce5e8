//go:build kernel

package netwalk

import (
	"strings"
	"testing"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
)

// iptablesServices has rules in the forms that kube-proxy and portmap use. Each port is one case of serviceCases.
const iptablesServices = `-restore -w <<END
*nat
-N KUBE-SERVICES
-N KUBE-MARK-MASQ
-N KUBE-SVC
-N KUBE-FW
-N KUBE-EXT
-N KUBE-SEP-A
-N KUBE-SEP-B
-N KUBE-SVC-STICKY
-N KUBE-SEP-STICKY
-N CNI-HOSTPORT-DNAT
-N CNI-DN
-A PREROUTING -j KUBE-SERVICES
-A OUTPUT -j KUBE-SERVICES
-A PREROUTING -m addrtype --dst-type LOCAL -j CNI-HOSTPORT-DNAT
-A CNI-HOSTPORT-DNAT -p tcp -m multiport --dports 7,8 -j CNI-DN
-A CNI-DN -p tcp --dport 7 -j DNAT --to <server>:80
-A KUBE-MARK-MASQ -j MARK --or-mark 0x4000
-A KUBE-SERVICES -d <vip> -p tcp --dport 1 -j KUBE-SVC
-A KUBE-SERVICES -d <vip> -p tcp --dport 3:4 -j KUBE-FW
-A KUBE-SERVICES -d <vip> -p tcp --dport 6 -j KUBE-SVC-STICKY
-A KUBE-SERVICES -m addrtype --dst-type LOCAL -p tcp --dport 5 -j KUBE-EXT
-A KUBE-FW -p tcp --dport 3 -s <clients> -j KUBE-SVC
-A KUBE-FW -s <below>,<above> -j KUBE-SVC
-A KUBE-FW -m comment --comment "no target"
-A KUBE-EXT -m addrtype --src-type LOCAL -j KUBE-SVC
-A KUBE-SVC -j KUBE-MARK-MASQ
-A KUBE-SVC -m statistic --mode random --probability 0.5 -j KUBE-SEP-A
-A KUBE-SVC -j KUBE-SEP-B
-A KUBE-SEP-A -p tcp -j DNAT --to <node>:80
-A KUBE-SEP-B -p tcp -j DNAT --to <server>:80
-A KUBE-SVC-STICKY -m recent --name sticky --rcheck --seconds 60 --reap -j KUBE-SEP-STICKY
-A KUBE-SVC-STICKY -j KUBE-SEP-STICKY
-A KUBE-SEP-STICKY -p tcp -m recent --name sticky --set -j DNAT --to <server>:80
COMMIT
*filter
-N KUBE-EXTERNAL-SERVICES
-A INPUT -m conntrack --ctstate NEW -j KUBE-EXTERNAL-SERVICES
-A FORWARD -m conntrack --ctstate NEW -j KUBE-EXTERNAL-SERVICES
-A FORWARD -m conntrack --ctstate INVALID -j DROP
-A KUBE-EXTERNAL-SERVICES -d <vip> -p tcp --dport 2 -j REJECT
-A KUBE-EXTERNAL-SERVICES -p tcp --dport 3:5 -j DROP
COMMIT
END`

// nftablesServices is the equivalent of iptablesServices for the nftables mode.
const nftablesServices = `nft -f - <<END
table <ip> kube-proxy {
	set sticky { type <type>; flags dynamic, timeout; timeout 60s; }
	chain endpoint { update @sticky { <ip> saddr }; meta l4proto tcp dnat to <server>:80; }
	chain sticky { <ip> saddr @sticky goto endpoint; numgen random mod 1 vmap { 0: goto endpoint }; }
	chain service { meta mark set mark or 0x4000; numgen random mod 1 vmap { 0: goto endpoint }; }
	chain external { fib saddr type local goto service; }
	chain services {
		<ip> daddr . meta l4proto . th dport vmap { <vip> . tcp . 1: goto service, <vip> . tcp . 3: goto service, <vip> . tcp . 4: goto service, <vip> . tcp . 6: goto sticky }
		fib daddr type local meta l4proto . th dport vmap { tcp . 5: goto external, tcp . 7: goto endpoint }
	}
	chain ranges {
		type filter hook prerouting priority -110
		ct state new tcp dport 3 <ip> saddr != { <clients>, <vip> } drop
		ct state new tcp dport 4 <ip> saddr != { <below>, <above> } drop
	}
	chain prerouting { type nat hook prerouting priority -100; jump services; }
	chain output { type nat hook output priority -100; jump services; }
	chain input { type filter hook input priority 0; ct state new tcp dport 5 drop; }
	chain forward { type filter hook forward priority 0; ct state new tcp dport 2 reject; }
}
END`

func serviceCases() []walkCase {
	const passed, failed, server = agentapi.CheckPassed, agentapi.CheckFailed, "<server>:80"
	return []walkCase{
		{name: "ClusterIP", dialed: "<service>:1", target: server, want: passed},
		{name: "no endpoints", dialed: "<service>:2", target: server, want: failed},
		{name: "inside the source ranges", dialed: "<service>:3", target: server, want: passed},
		{name: "between the source ranges", dialed: "<service>:4", target: server, want: failed},
		{name: "Local without a local endpoint", dialed: "<node>:5", target: server, want: failed},
		{name: "Local from the node", dialed: "<node>:5", target: server, fromRouter: true, want: passed},
		{name: "affinity", dialed: "<service>:6", target: server, want: passed},
		{name: "affinity to another endpoint", dialed: "<service>:6", target: "<server>:81", want: agentapi.CheckDiverted},
		{name: "hostPort", dialed: "<node>:7", target: server, want: passed},
	}
}

func TestPredictionForServiceMatchesRealConnection(t *testing.T) {
	families := map[string]*strings.Replacer{
		"IPv4": strings.NewReplacer("<ip>", "ip", "<type>", "ipv4_addr", "<vip>", "10.96.0.1", "<service>", "10.96.0.1", "<node>", "10.0.1.1",
			"<server>", "10.0.2.2", "<clients>", "10.0.0.0/23", "<below>", "10.0.1.0/31", "<above>", "10.0.1.3/32"),
		"IPv6": strings.NewReplacer("<ip>", "ip6", "<type>", "ipv6_addr", "<vip>", "fd00:96::1", "<service>", "[fd00:96::1]", "<node>", "[fd00:1::1]",
			"<server>", "[fd00:2::2]", "<clients>", "fd00::/31", "<below>", "fd00:1::/127", "<above>", "fd00:1::3/128"),
	}
	for mode, script := range map[string]string{
		"nftables": nftablesServices, "iptables-nft": "<ip>tables-nft" + iptablesServices, "iptables-legacy": "<ip>tables-legacy" + iptablesServices,
	} {
		t.Run(mode, func(t *testing.T) {
			if mode == "iptables-legacy" {
				kithtest.RequireLegacyIPTables(t)
			}
			for family, addresses := range families {
				for _, tt := range serviceCases() {
					tt.setupScript = addresses.Replace(script)
					tt.dialed, tt.target = addresses.Replace(tt.dialed), addresses.Replace(tt.target)
					t.Run(family+"/"+tt.name, tt.run)
				}
			}
		})
	}
}
