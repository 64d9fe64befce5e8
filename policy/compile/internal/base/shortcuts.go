package base

import (
	"net/netip"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// Shortcuts returns the rules that start the prerouting and postrouting guards for one IP family. They accept what pod
// traffic consists of: packets from a veth, packets from the tunnel, and WireGuard's own packets on the underlay. own
// is a pod CIDR of this node, and cluster contains the pod CIDRs of all nodes.
//
// Comparing an interface name costs about three times as much as comparing an address, and a lookup in an interval set
// eight times. The rules therefore start with comparisons that the other kinds of packets fail, and use no such set.
func Shortcuts(own, cluster netip.Prefix) (prerouting, postrouting []ruleset.Rule) {
	source, destination := ruleset.IP6Source, ruleset.IP6Destination
	fromPod := rule.Goto(chainFromPod, ruleset.InPrefix{Field: source, Prefix: own}, rule.InInterface(VethPrefix+"*"))
	if own.Addr().Is4() {
		source, destination = ruleset.IPSource, ruleset.IPDestination
		fromPod = rule.Accept(rule.InSet(ruleset.SetPods4, ruleset.InInterface, ruleset.EtherSource, ruleset.IPSource),
			notIn(destination, netip.MustParsePrefix("127.0.0.0/8")))
	}
	toOwn := ruleset.InPrefix{Field: destination, Prefix: own}
	underlay := func(device ruleset.Field) ruleset.Rule {
		return rule.Accept(notIn(source, cluster), notIn(destination, cluster), notKithInterface(device))
	}
	prerouting = []ruleset.Rule{underlay(ruleset.InInterface), fromPod, rule.Accept(Lane(ruleset.InInterface), toOwn)}
	postrouting = []ruleset.Rule{underlay(ruleset.OutInterface)}
	for _, rules := range [][]ruleset.Rule{prerouting, postrouting} {
		for i, r := range rules {
			rules[i] = rule.Shortcut(r)
		}
	}
	return prerouting, postrouting
}

// Lane matches the two WireGuard devices by their group, which costs a third as much as comparing one name.
//
// Only shortcuts may use it. A device that has lost its group then meets the rules that compare names, and gets the same
// verdicts. For that reason, no rule concludes from a group that an interface is not Kith's.
func Lane(field ruleset.Field) ruleset.InterfaceGroup {
	return ruleset.InterfaceGroup{Field: field, Number: overlay.LaneGroup}
}

func notIn(field ruleset.Field, p netip.Prefix) ruleset.InPrefix {
	return ruleset.InPrefix{Field: field, Op: ruleset.NotEqual, Prefix: p}
}

// notKithInterface matches an interface that is neither a pod's veth nor a WireGuard device.
func notKithInterface(field ruleset.Field) ruleset.Interface {
	return ruleset.Interface{Field: field, Op: ruleset.NotEqual, Name: "kith*"}
}
