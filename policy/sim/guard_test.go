package sim

import (
	"net/netip"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/ruleset"
)

const isolatedPodVeth, unknownPodVeth = "kith-0000000001", "kith-0000000002"

// isolatedPodRuleset returns the ruleset of a node with one attached pod that is isolated in both directions, and one
// veth whose pod is unknown and thus blocked.
func isolatedPodRuleset() ruleset.Ruleset { return compiletest.Compile(isolatedPodInput()) }

func isolatedPodInput() compiletest.Input {
	addr, prefix := netip.MustParseAddr, netip.MustParsePrefix
	pod := identity.Pod{Namespace: "a", Name: "p", UID: "1"}
	return compiletest.Input{
		Pods:       []identity.Pod{pod},
		Namespaces: []identity.Namespace{{Name: "a"}},
		Policies:   []policy.Policy{{Namespace: "a", Name: "deny", Subject: labels.Everything(), Ingress: &policy.Rules{}, Egress: &policy.Rules{}}},
		Attachments: []compile.Attachment{
			{Pod: pod.Key(), UID: "1", Interface: isolatedPodVeth, MAC: ruleset.MAC{2, 5: 1}, Addresses: []netip.Addr{addr("10.244.1.5"), addr("fd00:1::5")}},
			{Pod: identity.PodKey{Namespace: "a", Name: "unknown"}, Interface: unknownPodVeth, MAC: ruleset.MAC{2, 5: 2}, Addresses: []netip.Addr{addr("10.244.1.6"), addr("fd00:1::6")}},
		},
		Network: compile.Network{
			Node: "one", NoMasquerade: []netip.Prefix{prefix("10.9.0.0/16")},
			Nodes: []policy.Node{
				{Name: "one", PodCIDRs: []netip.Prefix{prefix("10.244.1.0/24"), prefix("fd00:1::/64")}, MeshIPs: []netip.Addr{addr("10.244.1.1"), addr("fd00:1::1")}},
				{Name: "two", PodCIDRs: []netip.Prefix{prefix("10.244.2.0/24"), prefix("fd00:2::/64")}},
			},
		},
	}
}

func TestGuardsDropSpoofedAndMisroutedPackets(t *testing.T) {
	r := isolatedPodRuleset()
	mine, fake := &ruleset.MAC{2, 5: 1}, &ruleset.MAC{2, 5: 9}
	tests := []struct {
		name, hook, in, out string
		mac                 *ruleset.MAC
		src, dst            string
		protocol, icmp      uint8
		drop                bool
	}{
		{"pod", "prerouting", isolatedPodVeth, "", mine, "10.244.1.5", "10.244.2.5", 6, 0, false},
		{"pod, IPv6", "prerouting", isolatedPodVeth, "", mine, "fd00:1::5", "fd00:2::5", 6, 0, false},
		{"pod to its node's loopback", "prerouting", isolatedPodVeth, "", mine, "10.244.1.5", "127.0.0.1", 6, 0, true},
		{"source IP of another pod", "prerouting", isolatedPodVeth, "", mine, "10.244.1.6", "10.244.2.5", 6, 0, true},
		{"wrong source MAC", "prerouting", isolatedPodVeth, "", fake, "10.244.1.5", "10.244.2.5", 6, 0, true},
		{"from a blocked veth", "prerouting", unknownPodVeth, "", &ruleset.MAC{2, 5: 2}, "10.244.1.6", "10.244.2.5", 6, 0, true},
		{"link-local TCP", "prerouting", isolatedPodVeth, "", mine, "fe80::5", "fd00:2::5", 6, 0, true},
		{"neighbour solicitation", "prerouting", isolatedPodVeth, "", mine, "fe80::5", "ff02::1", 58, 135, false},
		{"duplicate address detection", "prerouting", isolatedPodVeth, "", mine, "::", "ff02::1", 58, 135, false},
		{"neighbour advertisement", "prerouting", isolatedPodVeth, "", mine, "fe80::5", "fe80::1", 58, 136, false},
		{"neighbour solicitation with source IP of another pod", "prerouting", isolatedPodVeth, "", mine, "fd00:1::6", "ff02::1", 58, 135, true},
		{"neighbour solicitation from a blocked veth", "prerouting", unknownPodVeth, "", &ruleset.MAC{2, 5: 2}, "fe80::6", "ff02::1", 58, 135, true},
		{"router advertisement", "prerouting", isolatedPodVeth, "", mine, "fe80::5", "ff02::1", 58, 134, true},
		{"router advertisement, own source", "prerouting", isolatedPodVeth, "", mine, "fd00:1::5", "ff02::1", 58, 134, true},
		{"redirect", "prerouting", isolatedPodVeth, "", mine, "fd00:1::5", "ff02::1", 58, 137, true},
		{"unencrypted packet from a remote pod", "prerouting", "eth0", "", nil, "10.244.2.5", "10.244.1.5", 6, 0, true},
		{"pod in clear to the node", "prerouting", "eth0", "", nil, "10.244.2.5", "172.18.0.1", 6, 0, true},
		{"pod in clear to the node over IPv6", "prerouting", "eth0", "", nil, "fd00:2::5", "2001:db8::1", 6, 0, true},
		{"local pod IP as source on the underlay", "prerouting", "eth0", "", nil, "fd00:1::5", "fd00:1::6", 6, 0, true},
		{"outside to a pod", "prerouting", "eth0", "", nil, "203.0.113.7", "10.244.1.5", 6, 0, true},
		{"outside to a pod, IPv6", "prerouting", "eth0", "", nil, "2001:db8::7", "fd00:1::5", 6, 0, true},
		{"no-masquerade range to a pod", "prerouting", "eth0", "", nil, "10.9.1.1", "10.244.1.5", 6, 0, false},
		{"external client to the node", "prerouting", "eth0", "", nil, "203.0.113.7", "172.18.0.1", 6, 0, false},
		{"node to itself", "prerouting", "lo", "", nil, "10.244.1.1", "10.244.1.1", 6, 0, false},
		{"node to itself, IPv6", "prerouting", "lo", "", nil, "fd00:1::1", "fd00:1::1", 6, 0, false},
		{"node IP to its own mesh IP", "prerouting", "lo", "", nil, "172.18.0.1", "10.244.1.1", 6, 0, false},
		{"node to itself with a pod's source IP", "prerouting", "lo", "", nil, "10.244.1.5", "10.244.1.1", 6, 0, true},
		{"node to itself with another node's source IP", "prerouting", "lo", "", nil, "fd00:2::1", "fd00:1::1", 6, 0, true},
		{"mesh", "prerouting", "kith0", "", nil, "10.244.2.5", "10.244.1.5", 6, 0, false},
		{"mesh to the node's address", "prerouting", "kith0", "", nil, "10.244.2.5", "172.18.0.1", 6, 0, true},
		{"mesh to a third node", "prerouting", "kith0", "", nil, "fd00:2::5", "fd00:3::5", 6, 0, true},
		{"into the mesh", "postrouting", "", "kith0", nil, "10.244.1.5", "10.244.2.5", 6, 0, false},
		{"unencrypted to a remote pod", "postrouting", "", "eth0", nil, "172.18.0.1", "10.244.2.5", 6, 0, true},
		{"unencrypted to a remote pod, IPv6", "postrouting", "", "eth0", nil, "fd00:1::5", "fd00:2::5", 6, 0, true},
		{"to an open veth", "postrouting", "", isolatedPodVeth, nil, "10.244.1.1", "10.244.1.5", 6, 0, false},
		{"to a closed veth", "postrouting", "", unknownPodVeth, nil, "10.244.1.1", "10.244.1.6", 6, 0, true},
		{"neighbour solicitation to a closed veth", "postrouting", "", unknownPodVeth, nil, "fe80::1", "ff02::1", 58, 135, true},
		{"leaving the cluster without SNAT", "postrouting", "", "eth0", nil, "10.244.1.5", "203.0.113.7", 6, 0, true},
		{"leaving to a no-masquerade range", "postrouting", "", "eth0", nil, "10.244.1.5", "10.9.1.1", 6, 0, false},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			got, err := EvaluateHook(compiletest.MemoryTable(r), tt.hook, Packet{
				In: tt.in, Out: tt.out, EtherSource: tt.mac, Source: netip.MustParseAddr(tt.src), Destination: netip.MustParseAddr(tt.dst),
				Protocol: tt.protocol, ICMPType: tt.icmp,
			})
			if err != nil || got.Dropped != tt.drop {
				t.Errorf("dropped %t by %q, %v; want dropped %t", got.Dropped, got.DroppedBy, err, tt.drop)
			}
		})
	}
}

// TestTrafficToDeletedNodeIsDropped checks that packets to the pods of a deleted node are dropped while its pod CIDR is
// retained. Without the CIDR, they would be masqueraded and leave on the underlay.
func TestTrafficToDeletedNodeIsDropped(t *testing.T) {
	addr := netip.MustParseAddr
	own := policy.Node{
		Name: "one", MeshIPs: []netip.Addr{addr("10.244.1.1"), addr("fd00:1::1")},
		PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.244.1.0/24"), netip.MustParsePrefix("fd00:1::/64")},
	}
	gone := []netip.Prefix{netip.MustParsePrefix("10.244.2.0/24"), netip.MustParsePrefix("fd00:2::/64")}
	for _, flow := range []struct{ src, dst, address string }{
		{"10.244.1.5", "10.244.2.5", "172.18.0.1"}, {"fd00:1::5", "fd00:2::5", "fc00::1"}, // from a pod
		{"172.18.0.1", "10.244.2.5", "172.18.0.1"}, {"fc00::1", "fd00:2::5", "fc00::1"}, // from the node
	} {
		for _, released := range [][]netip.Prefix{gone, nil} {
			r := compiletest.Compile(compiletest.Input{Network: compile.Network{Node: "one", Nodes: []policy.Node{own}, ReleasedCIDRs: released}})
			p := Packet{In: "", Out: "eth0", Source: addr(flow.src), Destination: addr(flow.dst), Protocol: protoTCP, MasqueradeIP: addr(flow.address)}
			p.Conn = Conn{State: ruleset.StateNew, ClientIP: p.Source, ServerIP: p.Destination}
			got, err := EvaluateHook(compiletest.MemoryTable(r), "postrouting", p)
			if kept := released != nil; err != nil || got.Dropped != kept || (kept && got.Masquerade) {
				t.Errorf("%s to %s, its CIDR kept %t: %+v, %v", flow.src, flow.dst, kept, got, err)
			}
			if got.Dropped && !strings.Contains(got.DroppedBy, string(compile.NodeDeleted)) {
				t.Errorf("%s to %s: got a drop by %s, want the cause %s", flow.src, flow.dst, got.DroppedBy, compile.NodeDeleted)
			}
			for _, p.Out = range compile.Devices {
				if got, err := EvaluateHook(compiletest.MemoryTable(r), "postrouting", p); err != nil || got.Dropped {
					t.Errorf("%s to %s: got %+v, %v; want it to enter %s, because a new Node may have the IP", flow.src, flow.dst, got, err, p.Out)
				}
			}
		}
	}
}

// TestForwardHookFailsClosedForIsolatedPods checks that an isolated pod's packets without a valid connection are
// dropped, as are ICMP errors from third parties or about denied connections.
func TestForwardHookFailsClosedForIsolatedPods(t *testing.T) {
	r := isolatedPodRuleset()
	subject, external := netip.MustParseAddr("10.244.1.5"), netip.MustParseAddr("203.0.113.7")
	const syn, ack = 2, 16
	neighbour, remote := netip.MustParseAddr("10.244.1.6"), netip.MustParseAddr("10.244.2.5")
	tests := []struct {
		name     string
		src, dst netip.Addr
		protocol uint8
		flags    uint8
		icmp     uint8
		conn     Conn
		drop     bool
	}{
		{"untracked packet from an isolated pod", subject, external, 17, 0, 0, Conn{State: ruleset.StateUntracked}, true},
		{"invalid packet to an isolated pod", external, subject, 17, 0, 0, Conn{State: ruleset.StateInvalid}, true},
		{"invalid packet between external hosts", external, external, 17, 0, 0, Conn{State: ruleset.StateInvalid}, false},
		{"mid-stream ACK between external hosts", external, external, 6, ack, 0, Conn{State: ruleset.StateNew, ClientIP: external, ServerIP: external}, false},
		{"mid-stream ACK from an isolated pod", subject, external, 6, ack, 0, Conn{State: ruleset.StateNew, ClientIP: subject, ServerIP: external}, true},
		{"ICMP error from the server of a denied connection", subject, external, 1, 0, 3, Conn{State: ruleset.StateRelated, ClientIP: external, ServerIP: subject}, true},
		{"ICMP error to the client of a denied connection", external, subject, 1, 0, 3, Conn{State: ruleset.StateRelated, ClientIP: subject, ServerIP: external}, true},
		{"a third party's error", neighbour, subject, 1, 0, 3, Conn{State: ruleset.StateRelated, ClientIP: subject, ServerIP: external}, true},
		{"a third party's source quench", neighbour, subject, 1, 0, 4, Conn{State: ruleset.StateRelated, ClientIP: subject, ServerIP: remote}, true},
		{"ICMP error without a connection", neighbour, external, 1, 0, 3, Conn{State: ruleset.StateInvalid}, true},
		{"echo request in state related", external, subject, 1, 0, 8, Conn{State: ruleset.StateRelated, ClientIP: subject, ServerIP: external}, true},
		{"to itself", subject, subject, 6, syn, 0, Conn{State: ruleset.StateNew, ClientIP: subject, ServerIP: subject}, false},
		{"denied", subject, external, 6, syn, 0, Conn{State: ruleset.StateNew, ClientIP: subject, ServerIP: external}, true},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			p := Packet{In: isolatedPodVeth, Out: "eth0", Source: tt.src, Destination: tt.dst, Protocol: tt.protocol, TCPFlags: tt.flags, ICMPType: tt.icmp, Conn: tt.conn}
			got, err := EvaluateHook(compiletest.MemoryTable(r), "forward", p)
			if err != nil || got.Dropped != tt.drop {
				t.Errorf("dropped %t by %q, %v; want dropped %t", got.Dropped, got.DroppedBy, err, tt.drop)
			}
		})
	}
}

// TestICMPErrorSourceMustBeOnPath checks that a router's ICMP error passes only if its connection leaves the cluster,
// and that an ICMP error from the mesh passes only if its connection involves a pod on the sending node.
func TestICMPErrorSourceMustBeOnPath(t *testing.T) {
	r := isolatedPodRuleset()
	addr := netip.MustParseAddr
	for _, tt := range []struct {
		in, src, original, reply string
		drop                     bool
	}{
		{"eth0", "203.0.113.7", "10.244.1.6", "198.51.100.1", false},
		{"eth0", "203.0.113.7", "10.244.1.6", "10.244.2.5", true},
		{"kith0", "10.244.2.1", "10.244.1.6", "10.244.2.5", false},
		{"kith1", "10.244.2.5", "10.244.1.6", "10.244.2.5", false},
		{"kith0", "10.244.3.1", "10.244.1.6", "10.244.2.5", true},
		{"kith0", "10.244.2.1", "10.244.1.6", "198.51.100.1", true},
	} {
		for _, hook := range []string{"forward", "input"} {
			p := Packet{In: tt.in, Source: addr(tt.src), Destination: addr("10.244.1.6"), Protocol: 1, ICMPType: 3}
			p.Conn = Conn{State: ruleset.StateRelated, Direction: ruleset.Reply, ClientIP: addr(tt.original), ServerIP: addr(tt.reply)}
			if got, err := EvaluateHook(compiletest.MemoryTable(r), hook, p); err != nil || got.Dropped != tt.drop {
				t.Errorf("%+v at %s: dropped %t by %q, %v", tt, hook, got.Dropped, got.DroppedBy, err)
			}
		}
	}
}

// TestForwardHookDropsPacketsToBlockedVeth checks that the forward hook, like postrouting, drops packets to a blocked
// veth. Otherwise a pod could be attached between the two hooks, and receive a packet that skipped its policies.
func TestForwardHookDropsPacketsToBlockedVeth(t *testing.T) {
	r := isolatedPodRuleset()
	external := netip.MustParseAddr("203.0.113.7")
	for _, tt := range []struct {
		out  string
		drop bool
	}{{unknownPodVeth, true}, {"eth1", false}} {
		conn := Conn{State: ruleset.StateNew, ClientIP: external, ServerIP: netip.MustParseAddr("10.244.1.6")}
		p := Packet{In: "eth0", Out: tt.out, Source: external, Destination: conn.ServerIP, Protocol: 17, Conn: conn}
		if got, err := EvaluateHook(compiletest.MemoryTable(r), "forward", p); err != nil || got.Dropped != tt.drop {
			t.Errorf("to %s: dropped %t by %q, %v", tt.out, got.Dropped, got.DroppedBy, err)
		}
	}
}
