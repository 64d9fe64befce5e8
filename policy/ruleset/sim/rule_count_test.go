package sim_test

import (
	"testing"

	"github.com/kithnet/kith/internal/nodefirewall"
	"github.com/kithnet/kith/internal/nodefirewall/firewalltest"
	"github.com/kithnet/kith/kithtest"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/internal/fastpath"
	"github.com/kithnet/kith/policy/ruleset"
	"github.com/kithnet/kith/policy/ruleset/sim"
)

const stampMask = fastpath.Mask(0xfe000000)

// crossNodeCost counts the rules and base chains that a packet of an established connection passes on both nodes,
// including those of the WireGuard packet that carries it. Node one plays both roles. NAT chains do not count, because
// they see only a connection's first packet.
func crossNodeCost(t *testing.T, family int, tables ...ruleset.Ruleset) (rules, baseChains int) {
	addrs := [][]string{{"10.244.1.5", "10.244.2.5", "192.0.2.1", "192.0.2.2"}, {"fd00:1::5", "fd00:1:2::5", "2001:db8::1", "2001:db8::2"}}
	a := kithtest.Addrs(addrs[family]...)
	for _, leg := range []struct {
		in, out  string
		from, to int
		hooks    []string
	}{
		{openVeth, "kith0", 0, 1, []string{"prerouting", "forward", "postrouting"}},
		{"", "eth0", 2, 3, []string{"output", "postrouting"}},
		{"eth0", "", 3, 2, []string{"prerouting", "input"}},
		{"kith0", openVeth, 1, 0, []string{"prerouting", "forward", "postrouting"}},
	} {
		p := sim.Packet{In: leg.in, Out: leg.out, Source: a[leg.from], Destination: a[leg.to], Protocol: 17, Ports: &sim.Ports{Source: wireGuardPort, Destination: wireGuardPort}}
		p.Conn = sim.Conn{State: ruleset.StateEstablished, Original: p.Source, Reply: p.Destination, Dialed: p.Destination, DialedPort: wireGuardPort}
		if len(leg.hooks) == 3 {
			p.Protocol, p.TCPFlags, p.Ports, p.Conn.Mark = 6, 16, &sim.Ports{Source: 40000, Destination: 80}, stampMask.Stamp(1)
		}
		if leg.in != "kith0" {
			p.EtherSource = &podMAC
		}
		for _, table := range tables {
			counted := observe(table, func(chain, event string, _ ruleset.Rule) {
				if hook := table.Chains[chain].Hook; event == "evaluated" && (hook == nil || hook.Type != "nat") {
					rules++
				}
			})
			for _, hook := range leg.hooks {
				if got, err := sim.HookIn(counted, hook, p); err != nil || got.Dropped {
					t.Fatalf("%s of %+v: got %+v and %v, want the packet to pass", hook, p, got, err)
				}
				for _, c := range counted.Bases() {
					if c.Hook.Name == hook && c.Hook.Type != "nat" {
						baseChains++
					}
				}
			}
		}
	}
	return rules, baseChains
}

// TestEstablishedCrossNodePacketStaysWithinItsRuleBudget guards the figures of BenchmarkCrossNode. Each rule costs about
// 0.2% of a bare tunnel's CPU time, and each base chain 0.3%. The cluster is dual-stack, so an IPv6 packet also passes
// the shortcuts for IPv4.
func TestEstablishedCrossNodePacketStaysWithinItsRuleBudget(t *testing.T) {
	in := twoNodes()
	plain := compile.Compile(in)
	encryptNodes(&in.Network)
	encrypted := compile.Compile(in)
	stampMask.Put(plain, 1)
	stampMask.Put(encrypted, 1)
	firewall := nodefirewall.Compile(nodefirewall.Input{Network: firewalltest.Network(), Objects: []nodefirewall.Object{firewalltest.Object(t, "closed", "ingress: []")}})
	for _, tt := range []struct {
		name                      string
		family, rules, baseChains int
		tables                    []ruleset.Ruleset
	}{
		{"IPv4", 0, 33, 20, []ruleset.Ruleset{plain}},
		{"IPv6", 1, 50, 20, []ruleset.Ruleset{plain}},
		{"IPv4 with encryptNodes and a firewall", 0, 62, 37, []ruleset.Ruleset{encrypted, firewall}},
		{"IPv6 with encryptNodes and a firewall", 1, 90, 37, []ruleset.Ruleset{encrypted, firewall}},
	} {
		if rules, baseChains := crossNodeCost(t, tt.family, tt.tables...); rules != tt.rules || baseChains != tt.baseChains {
			t.Errorf("%s: got %d rules in %d base chains, want %d in %d; lower these numbers after an improvement, but do not raise them",
				tt.name, rules, baseChains, tt.rules, tt.baseChains)
		}
	}
}
