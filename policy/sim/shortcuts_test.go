package sim_test

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/egress"
	"github.com/kithnet/kith/policy/nodefirewall"
	"github.com/kithnet/kith/policy/nodefirewall/firewalltest"
	"github.com/kithnet/kith/policy/random"
	"github.com/kithnet/kith/policy/ruleset"
	"github.com/kithnet/kith/policy/sim"
)

const (
	openVeth, closedVeth = "kith-0000000001", "kith-0000000002"
	wireGuardPort        = 51820
)

var podMAC = ruleset.MAC{2, 5: 1}

// twoNodes returns the input of node one, which has an isolated pod and a closed veth.
func twoNodes() compiletest.Input {
	pod := identity.Pod{Namespace: "a", Name: "p", UID: "1"}
	return compiletest.Input{
		Pods: []identity.Pod{pod}, Namespaces: []identity.Namespace{{Name: "a"}},
		Policies: []policy.Policy{{Namespace: "a", Name: "deny", Subject: labels.Everything(), Ingress: &policy.Rules{}, Egress: &policy.Rules{}}},
		Attachments: []compile.Attachment{
			{Pod: pod.Key(), Interface: openVeth, MAC: podMAC, Addresses: kithtest.Addrs("10.244.1.5", "fd00:1::5")},
			{Pod: identity.PodKey{Namespace: "a", Name: "unknown"}, Interface: closedVeth, MAC: podMAC, Addresses: kithtest.Addrs("10.244.1.6", "fd00:1::6")},
		},
		Network: compile.Network{Node: "one", Ports: compile.Ports{Gossip: 7950, WireGuard: wireGuardPort}, Nodes: []policy.Node{
			{Name: "one", PodCIDRs: kithtest.Prefixes("10.244.1.0/24", "fd00:1::/64"), MeshIPs: kithtest.Addrs("10.244.1.1", "fd00:1::1"), Addresses: kithtest.Addrs("192.0.2.1", "2001:db8::1")},
			{Name: "two", PodCIDRs: kithtest.Prefixes("10.244.2.0/24", "fd00:1:2::/64"), Addresses: kithtest.Addrs("192.0.2.2", "2001:db8::2")},
		}},
	}
}

func encryptNodes(n *compile.Network) {
	n.Exceptions.NodeAddresses = n.Nodes[0].Addresses
	n.Exceptions.FirstPort, n.Exceptions.LastPort = 61000, 65535
	n.Exceptions.FirstPrivilegedPort, n.Exceptions.LastPrivilegedPort = 512, 1023
	n.Exceptions.NodeTraffic = compile.TunneledNodeTraffic{
		Addresses: n.Nodes[1].Addresses, SameSite: n.Nodes[1].Addresses, UnderlayMark: overlay.UnderlayMark, TunnelMark: overlay.TunnelMark, HasConntrackLabels: true,
		PodTargets: n.Nodes[1].Addresses, PodsMark: overlay.PodsToNodesMark, LocalRepliesMark: overlay.LocalRepliesMark,
		ExemptPorts: []compile.ProtocolPort{{Protocol: 17, Port: wireGuardPort}, {Protocol: 17, Port: wireGuardPort + 1}, {Protocol: 6, Port: 22}},
	}
}

// interestingAddresses has, for each IP family, an address of every kind that some rule tells apart.
func interestingAddresses() [][]netip.Addr {
	return [][]netip.Addr{
		kithtest.Addrs("10.244.1.1", "10.244.1.5", "10.244.1.6", "10.244.2.5", "10.244.3.1", "10.244.3.2", "10.250.0.5", "192.0.2.1", "192.0.2.2", "192.0.2.3", "192.0.2.9",
			"198.51.100.1", "127.0.0.1", "248.0.0.1"),
		kithtest.Addrs("fd00:1::1", "fd00:1::5", "fd00:1::6", "fd00:1:2::5", "fd00:1:1::1", "fd00:1:1::2", "fd77::5", "2001:db8::1", "2001:db8::2", "2001:db8::3", "2001:db8::9",
			"2001:db8:5::1", "fe80::1", "ff02::1"),
	}
}

// randomNetwork turns features on at random, and sometimes gives a node an address between the pod CIDRs.
func randomNetwork(r *rand.Rand) compile.Network {
	n := twoNodes().Network
	own, peer := &n.Nodes[0].Addresses, &n.Nodes[1].Addresses
	for _, change := range []func(){
		func() { *own = append(*own, kithtest.Addrs("10.244.3.1", "fd00:1:1::1")...) },
		func() { *own = append(*own, kithtest.Addrs("192.0.2.3", "2001:db8::3")...) },
		func() { *peer = append(*peer, kithtest.Addrs("10.244.3.2", "fd00:1:1::2")...) },
		func() { n.ReleasedCIDRs = kithtest.Prefixes("10.250.0.0/24", "fd77::/64") },
		func() { n.PodRanges = kithtest.Prefixes("10.240.0.0/12", "fd00::/8") },
		func() { n.NoMasquerade = kithtest.Prefixes("198.51.100.0/24", "2001:db8:5::/64") },
		func() { n.Exceptions.Relay = overlay.RelayRange() },
		func() { n.Exceptions.LaneMarks = overlay.LaneMarks() },
		func() {
			n.Exceptions.PreviousInterfaces, n.Exceptions.PreviousNodes = []string{"flannel.1"}, []string{"two"}
		},
		func() { n.Egress = gatewayRules(firewalltest.Pick(r, "one", "two")) },
	} {
		if r.IntN(4) == 0 {
			change()
		}
	}
	if r.IntN(3) > 0 {
		encryptNodes(&n)
		guard := &n.Exceptions.NodeTraffic
		guard.HasConntrackLabels, guard.ExemptPorts = r.IntN(4) > 0, guard.ExemptPorts[r.IntN(2):]
		switch r.IntN(3) {
		case 0:
			guard.Addresses, guard.SameSite = nil, nil // the default settings
		case 1:
			guard.PodTargets = nil // peers in other sites only
		}
	}
	return n
}

func gatewayRules(gateway string) egress.Rules {
	objects := egress.Resolve([]egress.EgressGateway{egress.Parse(egress.Spec{
		Subject: egress.Subject{Namespaces: &metav1.LabelSelector{}}, Destinations: []string{"0.0.0.0/0", "::/0"}, Nodes: []string{gateway},
	})})
	return egress.Rules{
		Node: "one", Objects: objects, RoutedPrefixes: egress.RoutedRanges(objects, nil), Mark: overlay.EgressMark,
		InternalCIDRs: egress.InternalRanges(kithtest.Prefixes("10.244.0.0/16", "fd00::/16", "192.0.2.0/30")),
	}
}

func randomPacket(r *rand.Rand) sim.Packet {
	family := r.IntN(2)
	addr := func() netip.Addr { return firewalltest.Pick(r, interestingAddresses()[family]...) }
	device := func() string {
		return firewalltest.Pick(r, openVeth, closedVeth, "kith0", "kith1", "kithara", "eth0", "eth0", "lo", "flannel.1", "")
	}
	port := func() uint16 {
		return firewalltest.Pick[uint16](r, wireGuardPort, wireGuardPort, wireGuardPort+1, 22, 80, 7950, 40000)
	}
	p := sim.Packet{
		In: device(), Out: device(), Source: addr(), Destination: addr(), QuotedDestination: addr(), MasqueradeIP: addr(), EtherSource: firewalltest.Pick(r, &podMAC, &podMAC, &ruleset.MAC{}),
		Protocol: firewalltest.Pick(r, 6, 17, 17, 47, []uint8{1, 58}[family]), Ports: &sim.Ports{Source: port(), Destination: port()},
		TCPFlags: firewalltest.Pick[uint8](r, 2, 4, 16, 18), ICMPType: firewalltest.Pick[uint8](r, 2, 3, 8, 134, 135, 137), ICMPCode: 4,
		Mark: firewalltest.Pick[uint32](r, 0, 0, 0, ruleset.ArrivedBit, overlay.UnderlayMark, overlay.TunnelMark, 0x0b000000),
	}
	if r.IntN(8) == 0 { // independent choices rarely give a packet that passes the anti-spoofing rules
		p.In, p.EtherSource, p.Source = openVeth, &podMAC, interestingAddresses()[family][1]
	}
	p.Conn = sim.Conn{
		State:     firewalltest.Pick(r, ruleset.StateNew, ruleset.StateEstablished, ruleset.StateEstablished, ruleset.StateRelated, ruleset.StateInvalid, ruleset.StateUntracked),
		Direction: ruleset.CTDirection(r.IntN(2)), ClientIP: addr(), ServerIP: addr(), Dialed: addr(), DialedPort: port(),
		HasDNAT: r.IntN(3) == 0, Labels: [2]uint64{1: r.Uint64()},
	}
	if isICMP := p.Protocol == 1 || p.Protocol == 58; isICMP && p.Conn.State == ruleset.StateEstablished {
		p.ICMPType = 8 // conntrack classifies an error as related or invalid
	}
	if !p.Conn.HasDNAT {
		p.Conn.DialedPort = []uint16{p.Ports.Destination, p.Ports.Source}[p.Conn.Direction]
	}
	return p
}

func isShortcut(r ruleset.Rule) bool { return r.Comment == ruleset.ShortcutComment }

func matchesGroup(r ruleset.Rule) bool {
	return slices.ContainsFunc(r.Exprs, func(e ruleset.Expr) bool {
		_, isGroup := e.(ruleset.InterfaceGroup)
		return isGroup
	})
}

// withoutRules is a table that lacks the rules for which isOmitted is true.
type withoutRules struct {
	sim.Table
	isOmitted func(ruleset.Rule) bool
}

func (t withoutRules) Rules(chain string) ([]ruleset.Rule, error) {
	rules, err := t.Table.Rules(chain)
	return slices.DeleteFunc(slices.Clone(rules), t.isOmitted), err
}

// observedTable has additional lookups in its rules, which always match and report how far a rule was evaluated.
type observedTable struct {
	sim.Table
	probes map[string]func() // by the name of the set that the lookup refers to
}

// observe returns a table that calls seen when a rule is "evaluated", and again if it has "matched".
func observe(table ruleset.Ruleset, seen func(chain, event string, r ruleset.Rule)) sim.Table {
	t := observedTable{probes: map[string]func(){}}
	observed := ruleset.Ruleset{Sets: table.Sets, Chains: map[string]*ruleset.Chain{}}
	for name, chain := range table.Chains {
		observed.Chains[name] = &ruleset.Chain{ChainSpec: chain.ChainSpec}
		for _, r := range chain.Rules {
			probe := func(event string) []ruleset.Expr {
				set := fmt.Sprint("probe", len(t.probes))
				t.probes[set] = func() { seen(name, event, r) }
				return []ruleset.Expr{ruleset.Lookup{Fields: []ruleset.Field{ruleset.L4Proto}, Set: set}}
			}
			last := len(r.Exprs) - 1
			exprs := slices.Concat(probe("evaluated"), r.Exprs[:last], probe("matched"), r.Exprs[last:])
			observed.Chains[name].Rules = append(observed.Chains[name].Rules, ruleset.Rule{Exprs: exprs, Comment: r.Comment})
		}
	}
	t.Table = compiletest.MemoryTable(observed)
	return t
}

func (t observedTable) Set(name string) (ruleset.SetSpec, bool) {
	if t.probes[name] != nil {
		return ruleset.SetSpec{Name: name, Key: []ruleset.Type{ruleset.TypeInetProto}}, true
	}
	return t.Table.Set(name)
}

func (t observedTable) Lookup(set ruleset.SetSpec, key string) (ruleset.Value, bool, error) {
	if report := t.probes[set.Name]; report != nil {
		report()
		return ruleset.Value{}, true, nil
	}
	return t.Table.Lookup(set, key)
}

// withLaterMasquerade adds a chain like kube-proxy's, which rewrites the source of a TCP connection without a NAT
// binding.
func withLaterMasquerade(r ruleset.Ruleset) ruleset.Ruleset {
	r.Chains["kube-proxy"] = &ruleset.Chain{
		ChainSpec: ruleset.ChainSpec{Name: "kube-proxy", Hook: &ruleset.Hook{Type: "nat", Name: "postrouting", Priority: 100}},
		Rules:     []ruleset.Rule{{Exprs: []ruleset.Expr{ruleset.Protocol{Number: 6}, ruleset.Masquerade{}}}},
	}
	return r
}

// TestShortcutsChangeNoResult compares random tables with and without their shortcuts, on random packets at each hook.
// For the last third of the packets, the lanes have lost their group.
func TestShortcutsChangeNoResult(t *testing.T) {
	taken := map[string]bool{}
	for seed := range testscale.Seeds(t, 60) {
		r, in := random.New(seed), twoNodes()
		in.Network = randomNetwork(r)
		for _, rules := range []ruleset.Ruleset{withLaterMasquerade(compiletest.Compile(in)), nodefirewall.Compile(firewalltest.RandomInput(t, r, time.Time{}))} {
			table := observe(rules, func(chain, event string, r ruleset.Rule) {
				if event == "matched" && isShortcut(r) {
					taken[chain] = true
				}
			})
			for i := range 1500 {
				if i == 1000 {
					table = withoutRules{table, matchesGroup}
				}
				hook, p := firewalltest.Pick(r, "prerouting", "input", "forward", "output", "postrouting"), randomPacket(r)
				got, gotPacket, err := sim.EvalHook(table, hook, p)
				want, wantPacket, wantErr := sim.EvalHook(withoutRules{compiletest.MemoryTable(rules), isShortcut}, hook, p)
				got.DroppedBy, _, _ = strings.Cut(got.DroppedBy, ":")
				want.DroppedBy, _, _ = strings.Cut(want.DroppedBy, ":")
				if err != nil || wantErr != nil || got != want {
					t.Fatalf("seed %d, %s of %+v, ports %v: got %+v and %v, want %+v and %v", seed, hook, p, p.Ports, got, err, want, wantErr)
				}
				if gotPacket.Source != wantPacket.Source {
					t.Fatalf("seed %d, %s of %+v: got the source %s, want %s", seed, hook, p, gotPacket.Source, wantPacket.Source)
				}
			}
		}
	}
	for _, chain := range strings.Fields("prerouting postrouting mesh_nat input output node_origin node_arrival node_steer node_output node_guard") {
		if !taken[chain] {
			t.Errorf("no packet took a shortcut of %s", chain)
		}
	}
}
