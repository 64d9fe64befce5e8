package random

import (
	"net/netip"

	"github.com/kithnet/kith/policy"
)

// largeRuleOdds sets how rare large rules are: each kind of enlargement has a chance of 1 in largeRuleOdds.
const largeRuleOdds = 20

// maybeEnlargeRule occasionally adds many ports, many CIDRs, or a CIDR with many exceptions to r.
func (g generator) maybeEnlargeRule(r *policy.Rule) {
	if g.IntN(largeRuleOdds) == 0 {
		for i := range uint16(1 + g.IntN(30)) {
			first := 60 + 3*i
			r.Ports = append(r.Ports, policy.Port{Protocol: g.randomProtocol(), First: first, Last: first + uint16(g.IntN(3))})
		}
	}
	if g.IntN(largeRuleOdds) == 0 {
		for _, p := range g.randomSmallCIDRs() {
			r.Peers = append(r.Peers, policy.Peer{Block: &policy.IPBlock{CIDR: p}})
		}
	}
	if g.IntN(largeRuleOdds) == 0 {
		b := policy.IPBlock{CIDR: netip.MustParsePrefix(pickRandom(g, []string{"0.0.0.0/0", "::/0"}))}
		for _, p := range g.randomSmallCIDRs() {
			if p.Addr().Is4() == b.CIDR.Addr().Is4() {
				b.Except = append(b.Except, p)
			}
		}
		r.Peers = append(r.Peers, policy.Peer{Block: &b})
	}
}

// maybeAddSimilarRules occasionally appends copies of existing rules with different ports. Half of the copies also get
// a new peer, because the compiler would otherwise merge them with the rule that has the same peers.
func (g generator) maybeAddSimilarRules(t policy.Tier, rules policy.Rules) *policy.Rules {
	if len(rules) > 0 && g.IntN(largeRuleOdds) == 0 {
		for range 3 + g.IntN(12) {
			r := pickRandom(g, rules)
			if r.Ports = nil; len(r.Peers) == 0 || r.AllPorts {
				continue
			}
			if g.IntN(2) == 0 {
				r.Peers = []policy.Peer{g.randomPeer(t)}
			}
			for range 5 + g.IntN(5) {
				first := 50 + uint16(g.IntN(50))
				r.Ports = append(r.Ports, policy.Port{Protocol: g.randomProtocol(), First: first, Last: first + uint16(g.IntN(3))})
			}
			rules = append(rules, r)
		}
	}
	return &rules
}

// randomSmallCIDRs returns many small CIDRs, mostly near pod and node IPs. Occasionally it returns 600, which exceeds
// the number of CIDRs that the compiler expands into (CIDR, port) pairs.
func (g generator) randomSmallCIDRs() []netip.Prefix {
	var out []netip.Prefix
	n := 4 + g.IntN(40)
	if g.IntN(8) == 0 {
		n = 600
	}
	for i := range n {
		base := pickRandom(g, []netip.Addr{
			netip.AddrFrom4([4]byte{10, 244, byte(1 + g.IntN(3)), byte(g.IntN(64))}), netip.AddrFrom4([4]byte{172, 18, 0, byte(g.IntN(4))}),
			netip.AddrFrom4([4]byte{198, 18 + byte(i>>8), byte(i), byte(g.IntN(256))}), netip.AddrFrom16([16]byte{0xfd, 0, 0, byte(1 + g.IntN(3)), 15: byte(g.IntN(64))}),
		})
		out = append(out, netip.PrefixFrom(base, base.BitLen()-g.IntN(3)).Masked())
	}
	return out
}
