package random

import (
	"net/netip"

	"github.com/kithnet/kith/policy"
)

// largeRuleOdds is the inverse of the probability of each kind of enlargement of a rule.
const largeRuleOdds = 20

// maybeEnlargeRule occasionally adds many ports, many CIDRs, or a CIDR with many exceptions to r.
func (s generator) maybeEnlargeRule(r *policy.Rule) {
	if s.IntN(largeRuleOdds) == 0 {
		for i := range uint16(1 + s.IntN(30)) {
			first := 60 + 3*i
			r.Ports = append(r.Ports, policy.Port{Protocol: s.randomProtocol(), First: first, Last: first + uint16(s.IntN(3))})
		}
	}
	if s.IntN(largeRuleOdds) == 0 {
		for _, p := range s.smallNetworks() {
			r.Peers = append(r.Peers, policy.Peer{Block: &policy.Block{CIDR: p}})
		}
	}
	if s.IntN(largeRuleOdds) == 0 {
		b := policy.Block{CIDR: netip.MustParsePrefix(pickRandom(s, []string{"0.0.0.0/0", "::/0"}))}
		for _, p := range s.smallNetworks() {
			if p.Addr().Is4() == b.CIDR.Addr().Is4() {
				b.Except = append(b.Except, p)
			}
		}
		r.Peers = append(r.Peers, policy.Peer{Block: &b})
	}
}

// maybeAddSimilarRules occasionally appends copies of existing rules with other ports. Some also get a new peer,
// because the compiler puts rules with equal peers in one class.
func (s generator) maybeAddSimilarRules(t policy.Tier, rules policy.Rules) *policy.Rules {
	if len(rules) > 0 && s.IntN(largeRuleOdds) == 0 {
		for range 3 + s.IntN(12) {
			r := pickRandom(s, rules)
			if r.Ports = nil; len(r.Peers) == 0 || r.AllPorts {
				continue
			}
			if s.IntN(2) == 0 {
				r.Peers = []policy.Peer{s.randomPeer(t)}
			}
			for range 5 + s.IntN(5) {
				first := 50 + uint16(s.IntN(50))
				r.Ports = append(r.Ports, policy.Port{Protocol: s.randomProtocol(), First: first, Last: first + uint16(s.IntN(3))})
			}
			rules = append(rules, r)
		}
	}
	return &rules
}

// smallNetworks returns many small CIDRs, mostly around pod and node IPs. Occasionally it returns more than the
// compiler combines with each port.
func (s generator) smallNetworks() []netip.Prefix {
	var out []netip.Prefix
	n := 4 + s.IntN(40)
	if s.IntN(8) == 0 {
		n = 600
	}
	for i := range n {
		base := pickRandom(s, []netip.Addr{
			netip.AddrFrom4([4]byte{10, 244, byte(1 + s.IntN(3)), byte(s.IntN(64))}), netip.AddrFrom4([4]byte{172, 18, 0, byte(s.IntN(4))}),
			netip.AddrFrom4([4]byte{198, 18 + byte(i>>8), byte(i), byte(s.IntN(256))}), netip.AddrFrom16([16]byte{0xfd, 0, 0, byte(1 + s.IntN(3)), 15: byte(s.IntN(64))}),
		})
		out = append(out, netip.PrefixFrom(base, base.BitLen()-s.IntN(3)).Masked())
	}
	return out
}
