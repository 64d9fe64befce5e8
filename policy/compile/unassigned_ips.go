package compile

import (
	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// addUnassignedIPRules answers a SYN for an unassigned IP of this node's pod CIDRs with a RST. The CIDR's unreachable
// route answers with an ICMP error too, but the kernel limits those to a few per second, and the other clients hang.
//
// The rules are in a NAT chain, which only the first packet of a connection reaches. They ask the routing table, because
// a starting pod and a pod of a previous CNI plugin have a route but no element.
func (r *exceptionRules) addUnassignedIPRules(f ipFamily) {
	network := r.writer.current
	if !network.Resets || r.writer.cannotRejectUnroutable {
		return
	}
	self := byFamily(f.unspecified(), ruleset.SetSelf4, ruleset.SetSelf6)
	notOpen := ruleset.Lookup{Fields: []ruleset.Field{f.destination, f.destination}, Op: ruleset.NotEqual, Set: self}
	for _, cidr := range network.LocalNode().PodCIDRs {
		if f.isInFamily(cidr.Addr()) {
			reject := rule.New(ruleset.InPrefix{Field: f.destination, Prefix: cidr.Masked()}, notOpen, ruleset.SYNFlag{}, ruleset.Unroutable{}, ruleset.Counter{}, ruleset.Reset{})
			reject.Comment = base.Unassigned
			r.add(base.ChainReservedPrerouting, reject)
		}
	}
}
