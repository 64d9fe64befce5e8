package compile

import (
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// Between these prerouting priorities, a packet's mark tells on which path the packet arrived. They enclose the chains
// of other firewalls, whose usual priorities range from -450 to 300.
const (
	priorityBeforeFirewalls = -100000
	priorityAfterFirewalls  = 100000
)

// reversePathChains returns the chains that get packets from tunneled node IPs through strict reverse path checks.
//
// Such a check drops a packet unless the route to its source uses the interface on which it arrived. A peer's packets
// arrive inside or outside the tunnel, depending on their ports, but a firewall's route lookup has no ports (see
// nft_fib_ipv6.c and ip6t_rpfilter.c in net/ipv6/netfilter). The mark selects the matching route instead.
//
// chainNodeAdmit runs after the firewalls, and removes UnderlayMark where the kernel's own route lookup must not see
// it:
//   - A packet that is forwarded to another peer must enter the tunnel.
//   - A strict rp_filter sysctl must still drop cleartext that is injected into a tunneled connection. Without
//     conntrack labels, every connection that is not exempt counts as tunneled.
func reversePathChains(g TunneledNodeTraffic) []ruleset.Chain {
	admit := perFamily(func(f ipFamily) ruleset.Rule {
		return rule.Return(rule.InSet(f.tunneledSet, f.destination), g.setMark(0))
	})
	if tunneled := (ruleset.ConnLabel{Bit: labelTunneled}); g.HasConntrackLabels {
		admit = append(admit, rule.Jump(chainNodeExemptIn, tunneled), rule.New(tunneled, g.setMark(0)))
	} else {
		admit = append(admit, rule.Jump(chainNodeExemptIn), rule.New(g.setMark(0)))
	}
	return []ruleset.Chain{
		rule.BaseChain(chainNodeOrigin, ruleset.Hook{Type: "filter", Name: "prerouting", Priority: priorityBeforeFirewalls}, fromPeer(chainNodeMark)),
		rule.RegularChain(chainNodeMark, []ruleset.Rule{
			rule.Accept(rule.InInterface(anyKithInterface), g.setMark(g.TunnelMark)), rule.New(g.setMark(g.UnderlayMark)),
		}),
		rule.RegularChain(chainNodeAdmit, admit),
	}
}

// setMark returns a statement that replaces the bits of the packet mark that node encryption uses. It clears all
// of them, because a bit from other software could otherwise turn one of Kith's marks into another.
func (g TunneledNodeTraffic) setMark(value uint32) ruleset.SetMark {
	return ruleset.SetMark{Mask: g.UnderlayMark | g.PodsMark | g.LocalRepliesMark, Value: value}
}

// fromPeer returns rules that send packets from tunneled node IPs to chain.
func fromPeer(chain string) []ruleset.Rule {
	return perFamily(func(f ipFamily) ruleset.Rule { return rule.Goto(chain, rule.InSet(f.tunneledSet, f.source)) })
}

// The chains that mark packets with the lane (WireGuard device) on which they arrived. They enclose the other firewalls
// in each hook that can have a reverse path check. The mark must be gone for the real route lookup, which would
// otherwise find the lane's default route.
const (
	chainLaneOrigin    = "lane_origin"
	chainLaneRouting   = "lane_routing"
	chainLaneForward   = "lane_forward"
	chainLaneForwarded = "lane_forwarded"

	// priorityBeforeIPVS precedes the forward hooks of IPVS, which repeat the route lookup for replies.
	priorityBeforeIPVS = 90
)

// putLaneMarkChains writes the chains for Exceptions.LaneMarks, or deletes them if there are no marks.
func (r *exceptionRules) putLaneMarkChains() {
	want, marks := r.writer.desired, r.writer.current.Exceptions.LaneMarks
	mask := marks[0] | marks[1]
	var mark, unmark []ruleset.Rule
	for lane, device := range Devices {
		// If other software copies the mark to the conntrack mark, ArrivedBit tells it from a fast path stamp.
		mark = append(mark, rule.Accept(rule.InInterface(device), ruleset.SetMark{Mask: mask | ruleset.ArrivedBit, Value: marks[lane] | ruleset.ArrivedBit}))
		unmark = append(unmark, rule.Accept(rule.InInterface(device), ruleset.SetMark{Mask: mask}))
	}
	for _, chain := range []ruleset.Chain{
		rule.BaseChain(chainLaneOrigin, ruleset.Hook{Type: "filter", Name: "prerouting", Priority: priorityBeforeFirewalls}, mark),
		rule.BaseChain(chainLaneRouting, ruleset.Hook{Type: "filter", Name: "prerouting", Priority: priorityAfterFirewalls}, unmark),
		rule.BaseChain(chainLaneForward, ruleset.Hook{Type: "filter", Name: "forward", Priority: priorityBeforeFirewalls}, mark),
		rule.BaseChain(chainLaneForwarded, ruleset.Hook{Type: "filter", Name: "forward", Priority: priorityBeforeIPVS}, unmark),
	} {
		if mask != 0 {
			want.putChain(chain)
		} else if want.ruleset.Chains[chain.Name] != nil {
			want.deleteChain(chain.Name)
		}
	}
}
