package compile

import (
	"go4.org/netipx"

	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// addUnassignedIPRules answers a SYN for an unassigned IP of this node's pod CIDRs with a RST. The CIDR's unreachable
// route answers with an ICMP error too, but the kernel limits those to a few per second, and the other clients hang.
//
// The rules are in a NAT chain, which only the first packet of a connection reaches. They ask the routing table,
// because a starting pod and a pod of a previous CNI plugin have a route but no element.
func (r *exceptionRules) addUnassignedIPRules(f ipFamily) {
	network := r.writer.current
	if !network.CanReset || r.writer.cannotRejectUnroutable {
		return
	}
	for _, cidr := range network.LocalNode().PodCIDRs {
		if f.isInFamily(cidr.Addr()) {
			reject := rule.New(ruleset.InPrefix{Field: f.destination, Prefix: cidr.Masked()}, notToUnblockedPod(f), ruleset.SYNFlag{}, ruleset.Unroutable{}, ruleset.Counter{}, ruleset.Reset{})
			reject.Comment = base.Unassigned
			r.add(base.ChainReservedPrerouting, reject)
		}
	}
}

// deletedNodeRejectRules returns the rules that answer a SYN for a deleted Node's pod CIDR with a RST. The guard drops
// all other packets, so an open connection survives if the Node registers again in time.
//
// The rules test addresses, because after DNAT the output hook still sees the interface of the original destination.
//
// The guard cannot send the RST, because the kernel cannot reject in the postrouting hook. These rules run after DNAT
// and after the client's policies, and exclude the pod CIDRs of existing Nodes and the IPs of local pods.
func (r *exceptionRules) deletedNodeRejectRules() (rules []ruleset.Rule) {
	network := r.writer.current
	// Without its own Node, this node cannot tell its mesh IP from those of other deleted Nodes.
	if !network.CanReset || len(network.ReleasedCIDRs) == 0 || len(network.LocalNode().PodCIDRs) == 0 {
		return nil
	}
	var unowned netipx.IPSetBuilder
	for _, cidr := range network.ReleasedCIDRs {
		unowned.AddPrefix(cidr)
	}
	for _, n := range network.Nodes {
		for _, cidr := range n.PodCIDRs {
			unowned.RemovePrefix(cidr) // a new Node's pod CIDR may overlap a deleted one
		}
	}
	ips, _ := unowned.IPSet() // the error only reports invalid prefixes, which the builder has skipped
	for _, f := range ipFamilies() {
		if list, ok := r.acquirePrefixList(f, ips.Prefixes()); ok {
			// Local pods keep their IPs if this node registers again with another pod CIDR.
			reject := rule.New(ruleset.State{States: ruleset.StateNew}, ruleset.SYNFlag{}, rule.InSet(list, f.destination), notToUnblockedPod(f), ruleset.Counter{}, ruleset.Reset{})
			reject.Comment = base.NodeDeleted
			rules = append(rules, reject)
		}
	}
	return rules
}

// notToUnblockedPod matches a destination that is not the IP of an unblocked local pod.
func notToUnblockedPod(f ipFamily) ruleset.Lookup {
	self := byFamily(f.unspecified(), ruleset.SetSamePod4, ruleset.SetSamePod6)
	return ruleset.Lookup{Fields: []ruleset.Field{f.destination, f.destination}, Op: ruleset.NotEqual, Set: self}
}
