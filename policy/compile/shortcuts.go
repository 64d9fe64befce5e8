package compile

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/supernet"
	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// podSupernet returns a prefix of family f that contains all pod CIDRs and, if possible, no node's address. It returns
// the zero Prefix if there is none.
func (n Network) podSupernet(f ipFamily) netip.Prefix {
	pods, nodes := slices.Clone(n.Vacated), slices.Concat(n.Exceptions.NodeGuard.Addresses, n.Exceptions.NodeAddresses)
	for _, node := range n.Nodes {
		pods, nodes = append(pods, node.PodCIDRs...), append(nodes, node.Addresses...)
	}
	return supernet.Widen(supernet.Of(pods, f.unspecified()), nodes)
}

// addGuardShortcuts adds the shortcuts of the prerouting and postrouting guards. It must run after the functions that
// add exceptions to these chains, because an exception may drop what a shortcut accepts.
func (r *exceptionRules) addGuardShortcuts(f ipFamily) {
	network := r.writer.current
	cluster := network.podSupernet(f)
	for _, node := range network.Nodes {
		if node.Name != network.Node || !cluster.IsValid() {
			continue
		}
		if i := slices.IndexFunc(node.PodCIDRs, cluster.Overlaps); i >= 0 {
			prerouting, postrouting := base.Shortcuts(node.PodCIDRs[i].Masked(), cluster)
			r.add("prerouting", prerouting...)
			r.add("postrouting", postrouting...)
		}
	}
}

// nodeShortcuts returns the rules that start the base chains of node encryption, by chain name. They accept the packets
// that these chains leave alone: traffic between pods, and WireGuard's own packets.
func (n Network) nodeShortcuts() map[string][]ruleset.Rule {
	g, all := n.Exceptions.NodeGuard, map[string][]ruleset.Rule{}
	add := func(chain string, matches ...ruleset.Expr) {
		all[chain] = append(all[chain], rule.Shortcut(rule.Accept(matches...)))
	}
	for _, f := range ipFamilies() {
		pods := n.podSupernet(f)
		if !pods.IsValid() || slices.ContainsFunc(slices.Concat(g.Addresses, n.Exceptions.NodeAddresses), pods.Contains) {
			continue
		}
		fromPod, toPod := ruleset.InPrefix{Field: f.source, Prefix: pods}, ruleset.InPrefix{Field: f.destination, Prefix: pods}
		add(chainNodeOrigin, fromPod)
		add(chainNodeArrival, fromPod)
		add(chainNodeSteer, toPod, ruleset.Mark{Mask: g.UnderlayMark})
		add(chainNodeGuard, toPod)
	}
	udp := ruleset.Protocol{Number: uint8(identity.UDP)}
	for lane := range Devices {
		port := ruleset.PortIs{Field: ruleset.DestinationPort, Number: n.Ports.WireGuard + uint16(lane)}
		if !slices.Contains(g.ExemptPorts, ProtocolPort{udp.Number, port.Number}) {
			continue
		}
		add(chainNodeArrival, udp, port, ruleset.Mark(g.setMark(g.UnderlayMark)))
		add(chainNodeOutput, udp, port)
		for _, f := range ipFamilies() {
			local := supernet.Of(hostPrefixes(n.Exceptions.NodeAddresses), f.unspecified())
			if !local.IsValid() || slices.ContainsFunc(g.Addresses, local.Contains) {
				continue
			}
			add(chainNodeSteer, udp, port, ruleset.InPrefix{Field: f.destination, Prefix: local})
			add(chainNodeGuard, udp, port, ruleset.InPrefix{Field: f.destination, Op: ruleset.NotEqual, Prefix: local})
		}
	}
	return all
}
