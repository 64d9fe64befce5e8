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

// podSupernet returns a prefix of family f that contains all pod CIDRs and pod ranges and, if possible, no node's
// address. It returns the zero Prefix if there is none.
func (n Network) podSupernet(f ipFamily) netip.Prefix {
	pods := slices.Concat(n.ReleasedCIDRs, n.PodRanges)
	nodes := slices.Concat(n.Exceptions.NodeTraffic.Addresses, n.Exceptions.NodeTraffic.PodTargets, n.Exceptions.NodeAddresses)
	for _, node := range n.Nodes {
		pods, nodes = append(pods, node.PodCIDRs...), append(nodes, node.Addresses...)
	}
	return supernet.Widen(supernet.Of(pods, f.unspecified()), nodes)
}

// addShortcuts adds the shortcuts of the guards and of source NAT. A rule that may treat their packets differently must
// have been added before.
func (r *exceptionRules) addShortcuts() {
	network := r.writer.current
	ownCIDRs := network.LocalNode().PodCIDRs
	r.add(base.ChainMeshNAT, rule.Shortcut(rule.Accept(ruleset.ToEthernet{}, rule.OutInterface(VethPrefix+"*"))))
	r.add("postrouting", rule.Shortcut(rule.Accept(base.Lane(ruleset.OutInterface))))
	for _, f := range ipFamilies() {
		cluster := network.podSupernet(f)
		i := slices.IndexFunc(ownCIDRs, cluster.Overlaps)
		if i < 0 {
			continue
		}
		own := ownCIDRs[i].Masked()
		prerouting, postrouting := base.Shortcuts(own, cluster)
		r.add("prerouting", prerouting...)
		r.add("postrouting", postrouting...)
		r.addKeepSourceShortcut(f, own)
	}
}

// addKeepSourceShortcut adds the shortcut for new connections from the pod CIDR own to pods on other nodes.
func (r *exceptionRules) addKeepSourceShortcut(f ipFamily, own netip.Prefix) {
	exprs := []ruleset.Expr{base.Lane(ruleset.OutInterface), ruleset.InPrefix{Field: f.source, Prefix: own}}
	if len(r.writer.current.Exceptions.NodeAddresses) > 0 {
		// With node encryption, connections to node IPs enter the tunnel too, and get another source.
		exprs = append(exprs, rule.InSet(f.clusterSet, f.destination))
	}
	r.add(base.ChainMeshNAT, rule.Shortcut(rule.New(append(exprs, ruleset.KeepSource{Field: f.source})...)))
}

// nodeShortcuts returns the rules that start the base chains of node encryption, by chain name. They accept the packets
// that these chains leave alone: traffic between pods, and WireGuard's own packets.
func (n Network) nodeShortcuts() map[string][]ruleset.Rule {
	g, all := n.Exceptions.NodeTraffic, map[string][]ruleset.Rule{}
	peers := slices.Concat(g.Addresses, g.PodTargets)
	add := func(chain string, matches ...ruleset.Expr) {
		all[chain] = append(all[chain], rule.Shortcut(rule.Accept(matches...)))
	}
	for _, f := range ipFamilies() {
		pods := n.podSupernet(f)
		if !pods.IsValid() || slices.ContainsFunc(slices.Concat(peers, n.Exceptions.NodeAddresses), pods.Contains) {
			continue
		}
		fromPod, toPod := ruleset.InPrefix{Field: f.source, Prefix: pods}, ruleset.InPrefix{Field: f.destination, Prefix: pods}
		add(chainNodeOrigin, fromPod)
		add(chainNodeArrival, fromPod)
		steersNothing := []ruleset.Expr{toPod}
		if len(g.PodTargets) > 0 {
			steersNothing = append(steersNothing, fromPod) // a connection from the tunnel to a hostPort needs its label
		}
		if len(g.Addresses) > 0 {
			steersNothing = append(steersNothing, ruleset.Mark{Mask: g.UnderlayMark})
		}
		add(chainNodeSteer, steersNothing...)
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
			if !local.IsValid() || slices.ContainsFunc(peers, local.Contains) {
				continue
			}
			add(chainNodeSteer, udp, port, ruleset.InPrefix{Field: f.destination, Prefix: local})
			add(chainNodeGuard, udp, port, ruleset.InPrefix{Field: f.destination, Op: ruleset.NotEqual, Prefix: local})
		}
	}
	return all
}
